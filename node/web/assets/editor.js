// Keeps the policy editor's unsaved edits in the history entry, so that Back and Reload bring them back.
"use strict";

const editor = document.getElementById("editor");
const isToggle = (input) => input.matches("[type=checkbox], [type=radio]");

function markEdited(input) {
  input.closest(".setting").classList.add("edited");
  input.closest(".group").open = true;
}

// An edited row keeps its input `was`, so the server still notices if a colleague has changed that field meanwhile.
function saveDraft() {
  const draft = {};
  for (const input of editor.querySelectorAll(".edited [name]")) {
    if (!isToggle(input) || input.checked) draft[input.name] = input.value;
    else draft[input.name] ??= null;
  }
  // This also turns the answer to a rejected form into an entry that the browser can load again.
  history.replaceState({ draft }, "", editor.dataset.address + location.hash);
}

function restoreDraft(draft) {
  for (const input of editor.querySelectorAll(".setting [name]")) {
    if (!(input.name in draft)) continue;
    if (isToggle(input)) input.checked = input.value === draft[input.name];
    else input.value = draft[input.name];
    if (input.matches("textarea") && input.value) input.closest("details").open = true;
    markEdited(input);
  }
}

if (!editor.querySelector(".edited")) restoreDraft(history.state?.draft ?? {});
document.getElementById(location.hash.slice(1))?.setAttribute("open", "");
saveDraft();

editor.addEventListener("submit", saveDraft);
editor.addEventListener("input", (event) => {
  markEdited(event.target);
  saveDraft();
});
