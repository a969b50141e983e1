"use strict";
/* Creating elements, and formatting numbers. All scripts of the page are joined into one. */
const SILENT_S = 3;
const byId = id => document.getElementById(id);

/* Control characters are shown as \xNN, as on the command line: bidirectional ones would reorder the text. */
const hex = byte => `\\x${byte.toString(16).padStart(2, "0")}`;
const escapeControls = item => typeof item !== "string" ? item :
  item.replace(/[\p{Bidi_Control}\p{Cc}]/gu, character => Array.from(new TextEncoder().encode(character), hex).join(""));

/* Strings are appended as text nodes, so user data is never parsed as HTML. */
function createElement(name, className, ...children) {
  const element = document.createElement(name);
  if (className) element.className = className;
  element.append(...children.map(escapeControls));
  return element;
}

/* Skip unchanged content, to preserve the text selection and the screen reader's position. */
function update(id, ...children) {
  const old = byId(id), fresh = old.cloneNode(false);
  fresh.append(...children.map(escapeControls));
  if (!fresh.isEqualNode(old)) old.replaceChildren(...fresh.childNodes);
}

const BADGES = {good: "OK", warn: "CHECK", bad: "PROBLEM"};
const badge = level => createElement("span", `badge ${level}`, BADGES[level]);
const formatNumber = (number, digits = 0) => number.toLocaleString("en", {maximumFractionDigits: digits});

function formatBytes(size) {
  const units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; size >= 1024 && unit < units.length - 1; unit++) size /= 1024;
  return `${formatNumber(size, size < 10 && unit ? 1 : 0)} ${units[unit]}`;
}

function formatAge(seconds) {
  if (seconds < SILENT_S) return "now";
  for (const [unit, size] of [["days", 86400], ["hours", 3600], ["minutes", 60]])
    if (seconds >= 2 * size) return `${formatNumber(seconds / size)} ${unit} ago`;
  return `${formatNumber(seconds)} seconds ago`;
}

// The local time, in a form that `huton restore --at` accepts.
function formatTime(seconds) {
  const at = new Date(seconds * 1000), pad = number => String(number).padStart(2, "0");
  const day = `${at.getFullYear()}-${pad(at.getMonth() + 1)}-${pad(at.getDate())} `;
  const time = [at.getHours(), at.getMinutes(), at.getSeconds()].map(pad).join(":");
  const west = at.getTimezoneOffset(), offset = [Math.floor(Math.abs(west) / 60), Math.abs(west) % 60].map(pad).join(":");
  return day + time + (west > 0 ? "-" : "+") + offset;
}
