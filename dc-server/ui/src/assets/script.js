// Updates the page when it changes, and says so if the agent does not answer.
"use strict";

const RETRY_DELAY_MS = 2000;
const content = document.getElementById("content");
const connection = document.getElementById("connection");
const news = document.getElementById("news");
const loaded = { at: Date.now() };
let following;
const pause = (millis) => new Promise((resume) => setTimeout(resume, millis));

// Lets the ages on the page grow. Their value is that of the moment when the server sent them.
function updateAges() {
  const passed = (Date.now() - loaded.at) / 1000;
  for (const time of content.querySelectorAll("time[datetime^=PT]")) {
    const seconds = Math.floor(parseInt(time.dateTime.slice(2), 10) + passed);
    const [size, unit] = seconds < 120 ? [1, "s"] : seconds < 7200 ? [60, "min"] : seconds < 172800 ? [3600, "h"] : [86400, "days"];
    const text = `${Math.floor(seconds / size)} ${unit}`;
    if (time.textContent !== text) time.textContent = text;
  }
}

// Shows why the page is no longer updated; nothing if there is no problem.
function showProblem(text) {
  if (text && connection.hidden) {
    connection.textContent = `${text} This page shows the state of ${new Date().toISOString().slice(11, 19)} UTC.`;
  }
  connection.hidden = !text;
}

// Recognises sections by their labels and rows by their first link, so that they keep the focus when others come first.
function key(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return "";
  const link = node.matches("tr, li, details") && node.querySelector("a");
  return node.id || node.getAttribute("aria-labelledby") || node.getAttribute("aria-label") || (link && link.getAttribute("href")) || "";
}

const isEdited = (field) =>
  field.type !== "hidden" && (field.value !== (field.defaultValue ?? field.value) || field.checked !== (field.defaultChecked ?? field.checked));

// A form keeps what somebody has entered, with the state that it was entered for.
function keepForm(form) {
  if (form.querySelector(".outdated")) return;
  const notice = document.createElement("p");
  notice.className = "notice outdated";
  notice.textContent = "This data has changed since you opened the page. Reload it to see the changes.";
  form.prepend(notice);
  news.textContent = notice.textContent;
}

// Changes an element into another one. Unchanged parts keep their focus, selection and scroll position, forms their
// input, and details stay open.
function update(element, next) {
  if (element.isEqualNode(next)) return;
  const isForm = element.matches("form[method=post]");
  if (isForm && [...element.elements].some(isEdited)) return keepForm(element);
  for (const { name, value } of next.attributes) if (name !== "open" && element.getAttribute(name) !== value) element.setAttribute(name, value);
  for (const name of element.getAttributeNames()) if (name !== "open" && !next.hasAttribute(name)) element.removeAttribute(name);
  let place = element.firstChild;
  for (const child of [...next.childNodes]) {
    let known = place;
    while (known && (known.nodeName !== child.nodeName || key(known) !== key(child))) known = known.nextSibling;
    if (!known) {
      element.insertBefore(child, place);
      continue;
    }
    if (known === place) place = place.nextSibling;
    else element.insertBefore(known, place);
    if (known.nodeType === Node.ELEMENT_NODE) update(known, child);
    else if (known.data !== child.data) known.data = child.data;
  }
  while (place) {
    const rest = place.nextSibling;
    place.remove();
    place = rest;
  }
  // Otherwise a field that was edited and restored would keep its value.
  if (isForm) element.reset();
}

function showPage(page) {
  const focused = document.activeElement;
  update(content, page.getElementById("content"));
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
  if (document.title !== page.title) news.textContent = content.querySelector("h1").textContent;
  document.title = page.title;
  loaded.at = Date.now();
}

// Requests the page, as soon as it differs from `version` if that is given. Returns why there is no page.
async function receive(version, signal) {
  try {
    const headers = version ? { "X-Causeway-Page-Version": version } : {};
    const response = await fetch(location.href, { headers, signal, cache: "no-store" });
    if (response.status === 204) return "";
    // For example to the sign-in page, after a sign-out in another tab.
    if (response.redirected) {
      following.abort();
      location.assign(response.url);
      return "";
    }
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    // The last state is more useful than an error.
    if (response.status >= 500 && !document.getElementById("error")) return page.querySelector("#content .problem").textContent.trim();
    showPage(page);
    return "";
  } catch {
    return "This agent does not answer.";
  }
}

// Keeps the page up to date. Ends the previous call, so that a late answer for another URL is never shown.
async function follow(version) {
  following?.abort();
  following = new AbortController();
  const { signal } = following;
  do {
    const problem = await receive(version, signal);
    if (signal.aborted) return;
    showProblem(problem);
    if (problem) await pause(RETRY_DELAY_MS);
    // After a problem, an immediate answer removes the notice.
    version = problem ? undefined : content.dataset.version;
  } while (content.dataset.version);
}

// Shows this page with other parameters, and keeps the focus.
function showUrl(url) {
  history.replaceState(null, "", url);
  follow();
}

setInterval(updateAges, 1000);
if (content.dataset.version) follow(content.dataset.version);
