// Loading messages and live progress for the Restore pages. All text is inserted as text.
"use strict";

// The time after which a slow action explains itself, in milliseconds.
const WORKING_DELAY = 500;

const working = document.getElementById("working");
let workingTimer;

function showWorking(text) {
  clearTimeout(workingTimer);
  workingTimer = setTimeout(() => {
    working.firstElementChild.textContent = text;
    working.hidden = false;
  }, WORKING_DELAY);
}

function hideWorking() {
  clearTimeout(workingTimer);
  if (working) working.hidden = true;
}

document.querySelector(".finder")?.addEventListener("submit", () => {
  showWorking("Searching all backups. The first search has to download their folder lists…");
});
for (const link of document.querySelectorAll("[data-working]")) {
  link.addEventListener("click", () => showWorking(link.dataset.working));
}
addEventListener("pageshow", hideWorking);
addEventListener("keydown", (event) => event.key === "Escape" && hideWorking());

// This runs once a streamed search has ended. Without its last part, the connection was lost.
const firstResults = document.getElementById("first-results");
if (document.getElementById("search-ended")) firstResults.remove();
else if (firstResults) firstResults.querySelector("[role=status]").textContent = "The search was interrupted.";

// A long list of versions scrolls, and the chosen one should be in view.
const chosen = document.querySelector(".versions [aria-current]");
if (chosen) chosen.closest("ol").scrollTop = chosen.offsetTop - 2 * chosen.offsetHeight;

// On a phone, so does the strip of days.
const day = document.querySelector(".days [aria-current]");
if (day) day.parentElement.scrollLeft = day.offsetLeft - 2 * day.offsetWidth;

const bar = document.querySelector("progress[data-events]");
if (bar) {
  const text = document.getElementById("status");
  const events = new EventSource(bar.dataset.events);
  events.onmessage = (event) => {
    const status = JSON.parse(event.data);
    text.textContent = status.text;
    if (status.percent !== null) bar.value = status.percent;
    if (status.has_ended) {
      events.close();
      location.reload();
    }
  };
  events.onerror = () => {
    text.textContent = "The connection was lost. If nuthatch web has been stopped, the restore is incomplete.";
  };
}
