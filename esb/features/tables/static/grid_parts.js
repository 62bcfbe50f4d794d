// What the scripts of tables share: making elements, and asking the bus.
"use strict";

const MAX_LISTED = 5;

function element(name, properties = {}, ...children) {
  const made = Object.assign(document.createElement(name), properties);
  made.append(...children);
  return made;
}

// Posts a `body`, if there is one. Throws the `status` and the `title` of a failure.
async function requestJson(address, body) {
  const options = { method: body ? "POST" : "GET", body, redirect: "manual", cache: "no-store" };
  const response = await fetch(address, options).catch(() => null);
  if (!response) throw { status: 503, title: "the bus does not answer" };
  const result = await response.json().catch(() => null);
  if (response.ok && result) return result;
  const status = response.status || 401; // a redirect leads to the form to sign in
  throw { status, title: status === 401 ? "you are signed out" : result?.title ?? response.statusText };
}
