// Filters lists as one types, and opens branches of the key tree in place. The server does both, so that a search covers
// all pages of a long list, and the URL always leads to what is shown.

const TYPING_PAUSE_MS = 150;
let typing;

// Applies some fields of a search form. The other parameters stay.
function search(fields) {
  const url = new URL(location.href);
  url.searchParams.delete("page");
  for (const { name, value } of fields) {
    if (value) url.searchParams.set(name, value);
    else url.searchParams.delete(name);
  }
  showUrl(url);
}

document.addEventListener("input", ({ target }) => {
  // A filter expression is invalid until it is complete, so it waits for Enter.
  const instant = "form.search [name]:not([name=filter])";
  if (!target.matches(instant)) return;
  clearTimeout(typing);
  typing = setTimeout(() => search(document.querySelectorAll(instant)), TYPING_PAUSE_MS);
});

document.addEventListener("click", (event) => {
  const link = event.target.closest("a[data-in-place]");
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  showUrl(link.href);
});
