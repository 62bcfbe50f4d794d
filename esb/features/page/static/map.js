// In the picture of systems, the box or arrow under the pointer or with the focus stands out, and the others fade.
"use strict";

let fadings = []; // animations, because a live update would remove a class

function findRelated(chosen, parts) {
  const { system, from, to } = chosen.dataset;
  const isRelated = (ends) => (system ? [ends.from, ends.to].includes(system) : ends.from === from && ends.to === to);
  const arrows = parts.filter((part) => isRelated(part.dataset));
  const names = arrows.flatMap((arrow) => [arrow.dataset.from, arrow.dataset.to]);
  return new Set([chosen, ...arrows, ...parts.filter((part) => names.includes(part.dataset.system))]);
}

function fadeOthers({ target }) {
  for (const fading of fadings) fading.cancel();
  const chosen = (target.closest?.(".picture a") ?? document.querySelector(".picture a:focus"))?.firstElementChild;
  if (!chosen) return;
  const parts = [...document.querySelectorAll(".picture a > g")];
  const related = findRelated(chosen, parts);
  fadings = parts.filter((part) => !related.has(part)).map((part) => part.animate({ opacity: 0.15 }, { fill: "forwards" }));
}

document.addEventListener("pointerover", fadeOthers);
document.addEventListener("focusin", fadeOthers);
