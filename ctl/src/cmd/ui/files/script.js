// Copy buttons, the shortcut for searching, guards for forms, and the live mode. Everything else works without scripts.
"use strict";

const LIVE_INTERVAL_MS = 2000;

for (const button of document.querySelectorAll("button.copy")) {
  button.hidden = false;
  button.addEventListener("click", async () => {
    await navigator.clipboard.writeText(button.previousElementSibling.textContent);
    button.textContent = "Copied";
    setTimeout(() => (button.textContent = "Copy"), 1500);
  });
}

for (const box of document.querySelectorAll(".switch input")) {
  box.addEventListener("change", () => box.form.requestSubmit());
}

for (const form of document.querySelectorAll("form[method=post]")) {
  const button = form.querySelector("button");
  if (!button) continue;
  const label = button.textContent;
  const disable = (why) => Object.assign(button, { disabled: true, textContent: why });

  // After a second click, the browser would discard the result of the first.
  form.addEventListener("submit", () => disable("Writing…"));
  // The button confirms the plan on the page, and not what has been typed above it since.
  document.querySelector("form.filters")?.addEventListener("input", () => disable("Preview first"));
  window.addEventListener("pageshow", (event) => {
    if (event.persisted) Object.assign(button, { disabled: false, textContent: label });
  });
}

document.addEventListener("keydown", (event) => {
  const search = document.getElementById("search");
  if (event.key === "/" && search && !event.target.matches("input, textarea")) {
    event.preventDefault();
    search.focus();
  }
});

async function refresh() {
  const shown = document.getElementById("live");
  // New rows would take the focus away from someone who is using the keyboard there.
  if (!document.hidden && !shown.contains(document.activeElement)) {
    try {
      const page = new DOMParser().parseFromString(await (await fetch(location.href)).text(), "text/html");
      shown.replaceChildren(...(page.getElementById("live") ?? page.querySelector("main")).childNodes);
    } catch {
      const message = Object.assign(document.createElement("p"), { className: "problem" });
      message.textContent = "kvctl ui does not answer. Check that it is still running.";
      shown.replaceChildren(message);
    }
  }
  setTimeout(refresh, LIVE_INTERVAL_MS);
}

if (document.querySelector("input[name=live][type=checkbox]:checked")) {
  setTimeout(refresh, LIVE_INTERVAL_MS);
}
