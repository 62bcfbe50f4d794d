// Line numbers for the editor of the configuration, the jump to a problem, and Ctrl+S.
"use strict";

for (const text of document.querySelectorAll(".text-editor textarea")) {
  const numbers = text.previousElementSibling;
  const problems = [...document.querySelectorAll("[data-line]")];
  let isSaving = false;

  const countLines = () => {
    const count = text.value.split("\n").length;
    for (let line = numbers.childElementCount + 1; line <= count; line++) {
      numbers.appendChild(document.createElement("div")).textContent = line;
    }
    for (let line = numbers.childElementCount; line > count; line--) numbers.lastChild.remove();
  };
  const jump = ({ line, column }) => {
    const start = text.value.split("\n", line - 1).reduce((sum, one) => sum + one.length + 1, column - 1);
    text.setSelectionRange(start, start);
    text.scrollTop = line * numbers.firstChild.offsetHeight - text.clientHeight / 2;
  };

  countLines();
  for (const link of problems) {
    numbers.children[link.dataset.line - 1]?.classList.add(link.dataset.tone);
    link.addEventListener("click", (event) => {
      event.preventDefault();
      text.focus();
      jump(link.dataset);
    });
  }
  text.addEventListener("input", countLines);
  text.addEventListener("scroll", () => { numbers.scrollTop = text.scrollTop; });
  text.addEventListener("keydown", (event) => {
    if (event.key === "s" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      text.form.requestSubmit();
    }
  });
  text.form.addEventListener("submit", () => {
    isSaving = true;
    sessionStorage.setItem(location.pathname, text.scrollTop);
  });
  addEventListener("beforeunload", (event) => {
    if (!isSaving && text.value !== text.defaultValue) event.preventDefault();
  });
  text.scrollTop = sessionStorage.getItem(location.pathname) ?? 0;
  if (problems[0]?.dataset.tone === "failing") jump(problems[0].dataset);
  const [, linked] = location.hash.match(/^#line-(\d+)$/) ?? [];
  if (linked) {
    text.focus();
    jump({ line: linked, column: 1 });
  }
}
