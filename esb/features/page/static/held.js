// The box that ticks all items in the list of held items.
"use strict";

document.addEventListener("change", (event) => {
  const all = document.getElementById("select-all");
  if (!all || event.target.form !== all.form) return;
  const boxes = [...all.form.querySelectorAll('input[name="ids"]')];
  if (event.target === all) {
    for (const box of boxes) box.checked = all.checked;
  }
  all.checked = boxes.every((box) => box.checked);
  all.indeterminate = !all.checked && boxes.some((box) => box.checked);
});
