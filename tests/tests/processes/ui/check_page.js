// Checks the layout and readability of this page, and returns the problems.

// Allowed vertical overlap of two lines of text, relative to their height: line boxes are taller than letters.
var OVERLAP_MAX = 0.3;
// Minimum contrast of text and large text according to WCAG 2.1, section 1.4.3.
var CONTRAST = { text: 4.5, large: 3 };

var describe = (element) => `<${element.tagName.toLowerCase()} class="${element.getAttribute("class") || ""}">`;

function hidden(element) {
  return !element.checkVisibility() || getComputedStyle(element).clipPath !== "none" || element.closest("title, style, script");
}

// Returns all lines of text with their positions.
function texts() {
  const found = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const node = walker.currentNode;
    const element = node.parentElement;
    if (!node.data.trim() || hidden(element)) continue;
    const range = document.createRange();
    range.selectNodeContents(node);
    for (const box of range.getClientRects()) {
      if (box.width > 0) found.push({ element, box, text: node.data.trim().slice(0, 40) });
    }
  }
  return found;
}

var parse = (colour) => {
  const [red, green, blue, alpha = 1] = colour.match(/[\d.]+/g).map(Number);
  return { channels: [red, green, blue], alpha };
};

function luminance(channels) {
  const [red, green, blue] = channels.map((channel) => {
    const part = channel / 255;
    return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
  });
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}

function contrast(element) {
  let behind = element;
  while (behind.parentElement && parse(getComputedStyle(behind).backgroundColor).alpha < 1) behind = behind.parentElement;
  const background = parse(getComputedStyle(behind).backgroundColor);
  const pair = [background, parse(getComputedStyle(element).color)].map((colour) => luminance(colour.channels));
  return (Math.max(...pair) + 0.05) / (Math.min(...pair) + 0.05);
}

function checkTexts(found, report) {
  const width = innerWidth;
  found.forEach(({ element, box, text }, i) => {
    if (box.left < -0.5 || box.right > width + 0.5) report(`"${text}" extends beyond the page: ${box.left} to ${box.right}`);
    const bar = element.closest(".bar");
    if (bar && box.right > bar.getBoundingClientRect().right + 0.5) report(`"${text}" is longer than its bar`);
    const size = parseFloat(getComputedStyle(element).fontSize);
    if (size < 10) report(`"${text}" is only ${size} pixels high`);
    const min = size >= 24 ? CONTRAST.large : CONTRAST.text;
    if (contrast(element) < min) report(`"${text}" has a contrast of only ${contrast(element).toFixed(2)}`);
    for (const other of found.slice(i + 1)) {
      const across = Math.min(box.right, other.box.right) - Math.max(box.left, other.box.left);
      const down = Math.min(box.bottom, other.box.bottom) - Math.max(box.top, other.box.top);
      if (across > 1 && down > Math.min(box.height, other.box.height) * OVERLAP_MAX) report(`"${text}" and "${other.text}" overlap`);
    }
  });
}

function checkPlots(report) {
  const plots = [...document.querySelectorAll(".plot")];
  for (const plot of plots) {
    const area = plot.getBoundingClientRect();
    const marks = [...plot.querySelectorAll("path, .bar")].map((mark) => mark.getBoundingClientRect());
    const name = plot.querySelector("title")?.textContent || plot.getAttribute("aria-label");
    if (!name) report(`${describe(plot)} has no accessible name`);
    if (area.width < 150) report(`${name}: only ${area.width} pixels wide`);
    if (!marks.some((mark) => mark.width > 1)) report(`${name}: shows no data`);
    if (marks.some((mark) => mark.left < area.left - 1.5 || mark.right > area.right + 1.5)) report(`${name}: data extends beyond the plot`);
  }
  return plots.length;
}

// Returns the name of a control for screen readers.
function nameOf(control) {
  const labels = [...(control.labels || [])].map((label) => label.textContent);
  return [control.getAttribute("aria-label"), ...labels, control.textContent].find((name) => name?.trim()) || "";
}

// Screen readers and keyboards need headings in order, landmarks, unique IDs, and controls with names.
function checkStructure(report) {
  const headings = [...document.querySelectorAll("h1, h2, h3, h4")].filter((heading) => !hidden(heading));
  const levels = headings.map((heading) => Number(heading.tagName[1]));
  if (levels.filter((level) => level === 1).length !== 1) report("the page needs exactly one h1");
  levels.forEach((level, nth) => {
    if (nth > 0 && level > levels[nth - 1] + 1) report(`"${headings[nth].textContent}" skips a level of headings`);
  });
  if (document.querySelectorAll("main").length !== 1) report("the page needs exactly one main element");
  const ids = [...document.querySelectorAll("[id]")].map((element) => element.id);
  for (const id of new Set(ids.filter((id, nth) => ids.indexOf(id) !== nth))) report(`several elements have the ID ${id}`);
  for (const control of document.querySelectorAll("a, button, summary, select, textarea, input:not([type=hidden])")) {
    if (!hidden(control) && !nameOf(control)) report(`${describe(control)} has no accessible name`);
  }
}

function checkPage() {
  const problems = [];
  const report = (problem) => problems.length < 20 && problems.push(problem);
  const { scrollWidth } = document.documentElement;
  if (scrollWidth > innerWidth) report(`the page is ${scrollWidth} pixels wide`);
  const found = texts();
  checkTexts(found, report);
  checkStructure(report);
  return { plots: checkPlots(report), texts: found.length, problems };
}
