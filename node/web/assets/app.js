// Conveniences shared by all pages. Links and forms also work without this script.
"use strict";

// The bar at the top of the window appears only if loading takes noticeably long; see `.loading` in the stylesheet.
const setLoading = (isLoading) => document.documentElement.classList.toggle("loading", isLoading);

async function copy(button) {
  const source = button.parentElement.querySelector("code");
  try {
    await navigator.clipboard.writeText(source.textContent);
    button.textContent = "Copied";
    setTimeout(() => (button.textContent = "Copy"), 1500);
  } catch {
    getSelection().selectAllChildren(source);
  }
}

document.addEventListener("click", (event) => {
  const target = event.target.closest("a, button");
  if (!target) return;
  if (target.matches("[data-copy]")) copy(target);
  if (target.matches("[data-back]")) history.back();
  if (target.matches("[data-print]")) print();
  if (target.matches("[data-reload]")) location.reload();
  const opensElsewhere = event.ctrlKey || event.metaKey || event.shiftKey;
  if (target.matches("a[href]:not([download], [target], [href^='#'])") && !opensElsewhere) setLoading(true);
});

document.addEventListener("submit", (event) => {
  const form = event.target;
  // A download leaves the page as it is.
  if (event.defaultPrevented || event.submitter?.matches("[data-download]")) return;
  // A second click must not repeat an action.
  if (form.ariaBusy === "true" || (form.dataset.confirm && !confirm(form.dataset.confirm))) {
    event.preventDefault();
    return;
  }
  if (form.method === "post") form.ariaBusy = "true";
  setLoading(true);
});

document.addEventListener("change", (event) => {
  if (event.target.matches("[data-submit]")) event.target.form.requestSubmit();
  const form = event.target.closest(".ticks");
  if (form) countTicks(form, event.target);
});

// Applies the box "Tick all" if that has changed, and shows the number of ticks.
function countTicks(form, changed) {
  const all = form.querySelector("[data-tick-all]");
  if (!all) return;
  const boxes = [...form.querySelectorAll("tbody [type=checkbox]")];
  if (changed === all) for (const box of boxes) box.checked = all.checked;
  const count = boxes.filter((box) => box.checked).length;
  all.checked = count > 0 && count === boxes.length;
  all.indeterminate = count > 0 && !all.checked;
  form.querySelector("[data-tick-count]").textContent = `${count} ticked`;
}

// The Back button brings the ticks back.
addEventListener("pageshow", () => document.querySelectorAll(".ticks").forEach((form) => countTicks(form)));

// If JSON is acceptable, oauth2-proxy answers 401 once its session has ended, instead of showing its sign-in page.
const inBackground = { headers: { "x-background": "1", accept: "text/html, application/json" } };
const parse = (html) => new DOMParser().parseFromString(html, "text/html");

// An element with `data-load` is filled from that address, for parts of a page that can be slow.
async function load(element) {
  try {
    const response = await fetch(element.dataset.load, inBackground);
    if (!response.ok) throw new Error(response.statusText);
    element.replaceChildren(...parse(await response.text()).body.children);
    element.hidden = !element.firstChild;
  } catch {
    element.hidden = true;
  }
}

document.querySelectorAll("[data-load]").forEach(load);

// Elements with `data-live="SECONDS"` and an id follow the page on the server, unless the user is working in them.
async function update() {
  try {
    const response = await fetch(location.href, inBackground);
    // The session has ended, so the page must not stay on display.
    if (response.status === 401) return location.reload();
    if (!response.ok) throw new Error(response.statusText);
    for (const fresh of parse(await response.text()).querySelectorAll("[data-live]")) {
      const old = document.getElementById(fresh.id);
      // A fold stays open. One without an id is recognized by its text.
      const key = (fold) => fold.id || fold.textContent;
      const opened = new Set([...(old?.querySelectorAll("details[open]") ?? [])].map(key));
      for (const fold of fresh.querySelectorAll("details")) fold.open = opened.has(key(fold));
      if (!old || old.isEqualNode(fresh) || old.contains(document.activeElement)) continue;
      if (getSelection().isCollapsed || !getSelection().containsNode(old, true)) old.replaceWith(fresh);
    }
    document.getElementById("stale").hidden = true;
  } catch {
    document.getElementById("stale").hidden = false;
  }
}

// The page about an outage gives way to the fleet as soon as the cluster answers again.
async function awaitRecovery() {
  const response = await fetch(location.href, inBackground).catch(() => null);
  if (response?.ok) location.reload();
  else setTimeout(awaitRecovery, 15000);
}

if (document.getElementById("outage")) setTimeout(awaitRecovery, 15000);

async function follow() {
  for (let live; (live = document.querySelector("[data-live]")); ) {
    await new Promise((resolve) => setTimeout(resolve, live.dataset.live * 1000));
    if (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    if (!document.documentElement.classList.contains("loading")) await update();
  }
}

follow();

function reset() {
  setLoading(false);
  for (const form of document.forms) form.ariaBusy = null;
}

addEventListener("pageshow", reset);

document.addEventListener("keydown", (event) => {
  // Escape also stops a page from loading.
  if (event.key === "Escape") reset();
  const search = document.querySelector("input[type=search]");
  if (event.key === "/" && search && !event.target.matches("input, textarea, select")) {
    event.preventDefault();
    search.focus();
    search.select();
  }
});
