/* The data section: a browser for buckets and keys. Names and values are bytes, which the server sends as Base64. */
const RECONNECT_MS = 2000, SEARCH_DELAY_MS = 200;
const ELEMENT_COLUMNS = {
  hash: {member: "Field", value: "Value"}, list: {index: "Index", value: "Value"},
  set: {member: "Member"}, zset: {score: "Score", member: "Member"}, stream: {id: "Id", value: "Fields"},
};
let dataRequest = null, searchTimer = 0, shownEntry = null, chosenFormat = null, focusEntry = false;

const fromBase64 = text => Uint8Array.from(atob(text), character => character.charCodeAt(0));

/* Returns null if the bytes are not UTF-8. A truncated value may end within a character. */
function decodeText(bytes, truncated = false) {
  try {
    return new TextDecoder("utf-8", {fatal: true, ignoreBOM: true}).decode(bytes, {stream: truncated});
  } catch {
    return null;
  }
}

/* The printable form of a name. parseName reverses it exactly. */
function formatName(base64) {
  const bytes = fromBase64(base64), text = decodeText(bytes) ??
    Array.from(bytes, byte => byte < 128 ? String.fromCharCode(byte) : String.fromCharCode(0xdc00 + byte)).join("");
  return escapeControls(text.replaceAll("\\", "\\\\")).replace(/\p{Surrogate}/gu, byte => hex(byte.charCodeAt(0) - 0xdc00));
}

/* Converts the printable form of a name to a percent-encoded query parameter. */
const parseName = text => text.toWellFormed().split(/(\\x[0-9a-fA-F]{2}|\\\\)/).map((part, index) =>
  index % 2 === 0 ? encodeURIComponent(part) : part === "\\\\" ? "%5C" : `%${part.slice(2)}`).join("");

/* The URL fragment of the current place with some fields changed. An empty field is removed. */
function placeWith(changes) {
  const place = currentPlace();
  for (const [field, value] of Object.entries(changes))
    if (value) place.set(field, value);
    else place.delete(field);
  return `#${place}`;
}

function link(text, href) {
  const element = createElement("a", "", text);
  element.href = href;
  return element;
}

function formatTtl(seconds) {
  if (seconds === null) return "none";
  for (const [unit, size] of [["days", 86400], ["h", 3600], ["min", 60]])
    if (seconds >= 2 * size) return `${formatNumber(seconds / size)} ${unit}`;
  return `${formatNumber(Math.ceil(seconds))} s`;
}

/* Changes only the whitespace of valid JSON. Parsing and printing it again would round large integers. */
function indentJson(text) {
  let depth = 0;
  const newLine = change => `\n${"  ".repeat(Math.min(40, depth += change))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, token =>
    token === "{" || token === "[" ? token + newLine(1) : token === "}" || token === "]" ? newLine(-1) + token :
    token === "," ? token + newLine(0) : token === ":" ? ": " : token.trim());
}

function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

function hexDump(bytes) {
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += 16) {
    const row = Array.from(bytes.subarray(offset, offset + 16));
    const digits = row.map(byte => hex(byte).slice(2)).join(" ").padEnd(47);
    const ascii = row.map(byte => byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".").join("");
    lines.push(`${offset.toString(16).padStart(6, "0")}  ${digits}  ${ascii}`);
  }
  return lines.join("\n");
}

const describeCollection = ({type, length}) =>
  `${type === "zset" ? "sorted set" : type}, ${formatNumber(length)} ${length === 1 ? "element" : "elements"}`;

/* The beginning of a value or of a member, which has `size` bytes in total. */
function drawPreview({value, size}) {
  const bytes = fromBase64(value), text = decodeText(bytes, bytes.length < size);
  return text === null ? createElement("span", "faint", "binary") : bytes.length < size ? `${text}…` : text;
}

function drawElements(entry) {
  if (!entry.elements) return update("entry-note");
  const columns = Object.entries(ELEMENT_COLUMNS[entry.type]), isBytes = field => field === "member" || field === "value";
  update("element-columns", createElement("tr", "", ...columns.map(([field, title]) => createElement("th", isBytes(field) ? "" : "position", title))));
  update("element-rows", ...entry.elements.map(element => createElement("tr", "", ...columns.map(([field]) =>
    isBytes(field) ? createElement("td", "preview", drawPreview(element[field])) : createElement("td", "preview", String(element[field]))))));
  const links = [];
  if (currentPlace().has("cursor")) links.push(link("First elements", placeWith({cursor: ""})));
  if (entry.cursor !== null) links.push(link("Next elements", placeWith({cursor: entry.cursor})));
  update("entry-note", ...links);
}

function drawEntry(key, entry) {
  byId("entry").hidden = key === null;
  if (key === null) return;
  update("entry-key", key);
  byId("formats").hidden = byId("entry-value").hidden = !entry || "type" in entry;
  byId("elements").hidden = !entry?.elements;
  if (focusEntry) byId("entry-key").focus();
  focusEntry = false;
  if (!entry) {
    update("entry-facts", "This key does not exist.");
    return update("entry-note");
  }
  const summary = entry.type ? `${describeCollection(entry)}; ` : "";
  update("entry-facts", `${summary}${formatBytes(entry.size)}; revision ${entry.mod_revision}; created at revision ` +
    `${entry.create_revision}; version ${entry.version}; TTL: ${formatTtl(entry.ttl)}`);
  if (entry.type) return drawElements(entry);
  const bytes = fromBase64(entry.value), truncated = bytes.length < entry.size, text = decodeText(bytes, truncated);
  const possible = {json: text !== null && !truncated && isJson(text), text: text !== null, hex: true};
  const format = [chosenFormat, "json", "text", "hex"].find(name => possible[name]);
  for (const button of byId("formats").children) {
    button.disabled = !possible[button.value];
    button.setAttribute("aria-pressed", button.value === format);
  }
  const shown = format === "hex" ? hexDump(bytes) : (format === "json" ? indentJson(text) : text).replace(/[^\n\t]+/g, escapeControls);
  byId("entry-value").className = format;
  if (byId("entry-value").textContent !== shown) byId("entry-value").textContent = shown;
  const notes = truncated ? [`Only the first ${formatBytes(bytes.length)} are shown.`] : [];
  if (entry.has_patch) notes.push("This value has a patch, which can hold a time zone or an excluded field. To see it, run huton stat --patch.");
  update("entry-note", notes.join(" "));
}

function drawKeyRow(entry) {
  const key = formatName(entry.key), preview = entry.type ? createElement("span", "faint", describeCollection(entry)) : drawPreview(entry);
  return [link(key, placeWith({key, cursor: ""})), preview, formatBytes(entry.size),
    String(entry.mod_revision), formatTtl(entry.ttl)];
}

function drawBucketRow(bucket) {
  const name = formatName(bucket.key);
  return [link(name, `#${new URLSearchParams({data: "", bucket: name})}`), formatNumber(bucket.keys)];
}

/* Updates cell by cell, so that a link keeps the keyboard focus while the rest of its row changes. */
function updateRows(id, rows) {
  const body = byId(id), oldRows = [...body.rows];
  rows.forEach((row, index) => {
    const old = oldRows[index];
    if (old?.cells.length !== row.cells.length) return old ? old.replaceWith(row) : body.append(row);
    [...row.cells].forEach((cell, column) => cell.isEqualNode(old.cells[column]) || old.cells[column].replaceWith(cell));
  });
  while (body.rows.length > rows.length) body.lastChild.remove();
}

function drawData(place, page) {
  const inBucket = place.has("bucket");
  const columns = inBucket ? {Key: "", Value: "preview wide", Size: "figure wide", Revision: "figure", TTL: "figure"} : {Bucket: "", Keys: "figure"};
  const styles = Object.values(columns);
  const row = (tag, cells) => createElement("tr", "", ...cells.map((cell, index) => createElement(tag, styles[index].replace(tag === "th" ? "preview" : "", ""), cell)));
  update("columns", row("th", Object.keys(columns)));
  updateRows("rows", page.entries.map(entry => row("td", inBucket ? drawKeyRow(entry) : drawBucketRow(entry))));
  const links = [];
  if (place.has("start")) links.push(link("First page", placeWith({start: ""})));
  if (page.next !== null) links.push(link("Next page", placeWith({start: formatName(page.next), key: ""})));
  const total = inBucket ? `This bucket has ${formatNumber(page.keys)} ${page.keys === 1 ? "key" : "keys"}.` : "";
  const none = page.entries.length ? "" : `No ${inBucket ? "keys" : "buckets"} found. `;
  update("pages", ...links, createElement("span", "faint", none + total));
  shownEntry = [place.get("key"), page.selected];
  drawEntry(...shownEntry);
}

function clearData() {
  for (const id of ["columns", "rows", "pages", "entry-value"]) update(id);
  drawEntry(null);
}

/* An EventSource cannot send a token, so this reads the event stream through fetch. */
async function* readEvents(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let buffer = "", chunk; !(chunk = await reader.read()).done;) {
    const events = (buffer + chunk.value).split("\n\n");
    buffer = events.pop();
    for (const event of events) yield JSON.parse(event.slice("data: ".length));
  }
}

function stopFollowingData() {
  dataRequest?.abort();
  dataRequest = null;
}

async function followData() {
  stopFollowingData();
  const place = currentPlace(), {signal} = dataRequest = new AbortController();
  update("place", ...(place.has("bucket") ? [link("Buckets", "#data"), " / ", place.get("bucket")] : ["Buckets"]));
  byId("prefix").ariaLabel = byId("prefix").placeholder = place.has("bucket") ? "Keys that start with" : "Buckets that start with";
  if (!searchTimer) byId("prefix").value = place.get("prefix") ?? "";
  const query = ["bucket", "prefix", "start", "key", "cursor"].filter(field => place.has(field)).map(field => `${field}=${parseName(place.get(field))}`);
  while (!signal.aborted) {
    try {
      const response = await fetch(`v1/browse?${query.join("&")}`, {headers: authorization(), cache: "no-store", signal});
      if (response.ok) {
        for await (const page of readEvents(response)) {
          update("data-error");
          drawData(place, page);
          if (paused) return stopFollowingData();
        }
      } else {
        update("data-error", `Cannot show this data: ${(await response.json()).message}.`);
        clearData();
        if (response.status < 500) return;
      }
    } catch {
      if (!signal.aborted) update("data-error", "The connection is lost, so this data may be stale. Reconnecting…");
    }
    await new Promise(resolve => setTimeout(resolve, RECONNECT_MS));
  }
}

function search() {
  clearTimeout(searchTimer);
  searchTimer = 0;
  history.replaceState(null, "", placeWith({prefix: byId("prefix").value, start: "", key: ""}));
  followData();
}

byId("prefix").addEventListener("input", () => {
  clearTimeout(searchTimer);
  searchTimer = setTimeout(search, SEARCH_DELAY_MS);
});
byId("search").addEventListener("submit", event => {
  event.preventDefault();
  search();
});
byId("rows").addEventListener("click", event => focusEntry = event.target.matches("a") && currentPlace().has("bucket"));
byId("formats").addEventListener("click", event => {
  chosenFormat = event.target.value ?? chosenFormat;
  drawEntry(...shownEntry);
});
