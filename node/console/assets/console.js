// The console's only script: copy buttons, the key "/", links that sign in, and the refresh of live regions.
// Every task works without it.

const REFRESH_MS = 5000;

/** @param {string} text what a screen reader says */
function announce(text) {
  const status = document.getElementById("said");
  if (status) status.textContent = text;
}

/** Shows the controls that only work with this script. */
function showControls() {
  for (const control of document.querySelectorAll("[data-copy], [data-print]")) control.removeAttribute("hidden");
}

/** @param {HTMLElement} button */
async function copy(button) {
  try {
    await navigator.clipboard.writeText(button.dataset.copy ?? "");
  } catch {
    announce("The browser does not allow copying. Select the text instead.");
    return;
  }
  announce("Copied");
  const label = button.textContent;
  if (label === "Copied") return;
  button.textContent = "Copied";
  setTimeout(() => (button.textContent = label), 1500);
}

/** Takes the secret of a link from the fragment, which the server never gets, into the form. */
function takeLink() {
  const field = document.querySelector("input[name=link]");
  if (!(field instanceof HTMLInputElement) || !location.hash.startsWith("#PH")) return;
  field.value = location.hash.slice(1);
  history.replaceState(null, "", location.pathname + location.search);
  for (const part of document.querySelectorAll("[data-without-link]")) part.setAttribute("hidden", "");
  const form = field.form;
  form?.closest("details")?.replaceWith(form);
  form?.querySelector("button")?.classList.add("primary");
  const first = form?.querySelector("input[type=password], button");
  if (first instanceof HTMLElement) first.focus();
}

/** Proposes the browser's time zone in a form that has none yet. */
function proposeZone() {
  const list = document.querySelector("[data-own-zone] select");
  if (!(list instanceof HTMLSelectElement)) return;
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  if (Array.from(list.options).some((option) => option.value === zone)) list.value = zone;
}

/**
 * Whether a refresh would disturb the reader, who types, has selected text or has opened a command.
 * @param {Element} region
 */
function isInUse(region) {
  const selection = getSelection();
  const isSelected = selection !== null && !selection.isCollapsed && selection.containsNode(region, true);
  return isSelected || region.querySelector("input:focus, select:focus, textarea:focus, .shell[open]") !== null;
}

/**
 * Gives a region its new content. The focus stays at its place.
 * @param {Element} region
 * @param {Element} fresh
 */
function replaceContent(region, fresh) {
  const controls = () => Array.from(region.querySelectorAll("a, button, summary, [tabindex]"));
  const place = controls().findIndex((control) => control === document.activeElement);
  const label = controls()[place]?.textContent;
  region.replaceChildren(...fresh.childNodes);
  showControls();
  const focused = controls()[place];
  // Enter must not press another button than the reader has chosen.
  if (focused instanceof HTMLElement && (focused.textContent === label || focused.matches("[tabindex]"))) {
    focused.focus({ preventScroll: true });
  }
}

/**
 * Replaces each live region that has changed, unless the reader works in it.
 * @param {string} source the address of a page with the same regions
 * @returns {Promise<boolean>} whether all regions are current
 */
async function refresh(source) {
  const answer = await fetch(source, { signal: AbortSignal.timeout(2 * REFRESH_MS) });
  if (!answer.ok || answer.redirected) throw new Error(`no page: ${answer.status}`);
  const page = new DOMParser().parseFromString(await answer.text(), "text/html");
  let isCurrent = true;
  for (const region of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(region.id);
    if (!fresh || fresh.innerHTML === region.innerHTML) continue;
    if (!isInUse(region)) replaceContent(region, fresh);
    else if (fresh.textContent !== region.textContent) isCurrent = false;
  }
  return isCurrent;
}

/** Refreshes while the tab is visible and the reader has not paused it. A page that is out of date says so. */
function keepFresh() {
  const source = document.body.dataset.source;
  const pause = document.getElementById("pause");
  if (!source || !pause) return;
  pause.hidden = false;
  let isPaused = false;
  pause.addEventListener("click", () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume updates" : "Pause updates";
  });
  const next = async () => {
    if (!isPaused && !document.hidden) {
      const isCurrent = await refresh(source).catch(() => null);
      document.getElementById("stale")?.toggleAttribute("hidden", isCurrent !== null);
      document.getElementById("held-back")?.toggleAttribute("hidden", isCurrent !== false);
    }
    setTimeout(next, REFRESH_MS);
  };
  setTimeout(next, REFRESH_MS);
}

document.addEventListener("click", (event) => {
  const button = event.target instanceof Element ? event.target.closest("button") : null;
  if (!button) return;
  if ("copy" in button.dataset) void copy(button);
  if ("print" in button.dataset) print();
});

document.addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select");
  if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  event.preventDefault();
  document.getElementById("search")?.focus();
});

// The result of a change is the answer to a POST. Reloading it must not make the change again.
if (document.body.dataset.address) history.replaceState(null, "", document.body.dataset.address);
addEventListener("hashchange", takeLink);
showControls();
takeLink();
proposeZone();
keepFresh();
