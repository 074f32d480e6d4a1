// Counts down to the lock. The service locks by its own clock, so this only keeps the button honest.
"use strict";

{
  const button = document.getElementById("lock");
  const locksAt = Date.now() + button.dataset.secs * 1000;

  const tick = () => {
    const secs = Math.max(0, Math.round((locksAt - Date.now()) / 1000));
    button.firstElementChild.textContent = `${Math.floor(secs / 60)}:${String(secs % 60).padStart(2, "0")}`;
    button.hidden = secs === 0;
    document.getElementById("unlock").hidden = secs > 0;
    if (secs > 0) setTimeout(tick, 1000);
    // A download would now fail, whereas a plain link leads to the unlock form.
    else for (const link of document.querySelectorAll("a[download]")) link.removeAttribute("download");
  };
  tick();
}
