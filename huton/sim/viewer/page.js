"use strict";
const data = JSON.parse(document.getElementById("data").textContent);
const byId = (id) => document.getElementById(id);
const [first, last] = data.range;
const clients = [...new Set([...data.requests.map((request) => request[1] || "others"), ...data.clientIo.map((io) => io[1])])].sort();
const LEFT = Math.max(70, ...clients.map((client) => 16 + 7.5 * Math.min(36, client.length)));
const RIGHT = 110, LANE = 124, ROW = 18, MESSAGES_MAX = 1500, IN_VIEW = 20;
const ROLES = ["follower", "pre-candidate", "candidate", "leader", "down"];
const LINES = ["follower", "candidate", "candidate", "leader", "down"];
const lanes = byId("lanes");
let labelLayer = null;
let now = data.focus, query = "", even = data.few || data.failed, lost = !data.silent, from = 0, to = 1;

// With even spacing, a failing run shows only the events in its explanation: checks often fail after seconds of
// nothing but heartbeats.
const explainedTimes = new Set([last, ...data.story.map((line) => line[0])]);
const isExplained = (time) => !data.failed || data.programs || explainedTimes.has(time);

// The times that even spacing places at equal distances: message arrivals or, for a failure in the user's code,
// requests and replies.
const knots = [...new Set([
  first, last, ...data.requests.map((request) => request[0]), ...data.faults.map((fault) => fault[0]),
  ...(data.programs ? data.requests.map((request) => request[4] ?? last) : data.messages.flatMap((message) => message[3].filter(isExplained))),
  ...(data.failed && !data.programs ? data.requests.map((request) => request[4] ?? last) : []),
  // Keep the last message from being hidden behind the failure line.
  ...data.messages.filter((message) => data.failed && message[3].includes(last)).map((message) => message[0]),
  ...(data.programs ? [] : [...data.marks.filter((mark) => !mark[3]), ...data.transfers, ...data.clientIo].map((item) => item[0])),
])].filter((time) => time >= first && time <= last).sort((one, other) => one - other);

function scale(time) {
  if (!even) return time;
  let low = 0, high = knots.length - 1;
  while (high - low > 1) {
    const middle = (low + high) >> 1;
    if (knots[middle] <= time) low = middle; else high = middle;
  }
  return high ? low + (time - knots[low]) / (knots[high] - knots[low]) : 0;
}

const seconds = (time) => (time / 1e9).toFixed(6).replace(/0{1,3}$/, "") + "s";
const width = () => Math.max(320, lanes.clientWidth) - LEFT - RIGHT;
const xOf = (time) => LEFT + (scale(time) - from) / (to - from) * width();
const inView = (begin, end) => scale(end) >= from && scale(begin) <= to;
const leftOf = (time) => Math.max(LEFT, xOf(time)), rightOf = (time) => Math.min(LEFT + width(), xOf(time));
const truncate = (text, max) => text.length > max ? `${text.slice(0, max - 1)}…` : text;
const matches = (text) => query !== "" && text.toLowerCase().includes(query);

// Append an SVG element. User data is always inserted as text, never as markup.
function draw(parent, name, attributes, text) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const key in attributes) node.setAttribute(key, attributes[key]);
  if (text !== undefined) node.textContent = text;
  parent.append(node);
  return node;
}

// Draw a label inside the picture, at the first of the given heights that is free. Skip it if none is free.
let labelBoxes = [];
function label(text, x, heights, kind = "small") {
  const node = draw(labelLayer, "text", {class: kind}, text);
  const length = node.getComputedTextLength(), left = Math.max(LEFT, Math.min(x, LEFT + width() + RIGHT - length - 4));
  const y = heights.find((one) => !labelBoxes.some((box) => Math.abs(box[2] - one) < 12 && box[0] < left + length && left < box[1]));
  if (y === undefined) {
    node.remove();
    return null;
  }
  labelBoxes.push([left - 3, left + length + 3, y]);
  node.setAttribute("x", left);
  node.setAttribute("y", y);
  return node;
}

function explain(node, time, text) {
  draw(node, "title", {}, `${seconds(time)} ${text}`);
  node.addEventListener("click", () => seek(time, text));
}

// ------------------------------------------------------------------ layout

// Assign each item to the first row where it fits, and return the number of rows used.
function pack(items, begin, end, max) {
  const rows = [];
  for (const item of items) {
    let row = rows.findIndex((until) => until < begin(item));
    if (row < 0) row = rows.push(0) - 1;
    rows[row] = Math.max(rows[row], end(item));
    item.row = Math.min(row, max - 1);
  }
  return Math.min(rows.length, max);
}

const endOf = (request) => request[4] ?? request[7] ?? last;
const top0 = 26 + pack(data.faults, (fault) => fault[0], (fault) => fault[1], 6) * ROW;
const lane = (member) => top0 + 50 + member * LANE;
const bottom = top0 + 10 + data.members.length * LANE;
const firstRow = {};
let height = bottom;
for (const client of clients) {
  const own = data.requests.filter((request) => (request[1] || "others") === client);
  firstRow[client] = height;
  height += 2 * ROW * pack(own, (request) => request[0], endOf, 4) + (data.clientIo.some((io) => io[1] === client) ? 3 * ROW : 6);
}
height += 14;

const events = [
  ...data.messages.filter((message) => message[5] > 0 || message[7]).flatMap((message) => message[3].map((time) => [time, message[4]])),
  ...data.requests.map((request) => [request[0], `${request[1] || "a client"} asks ${request[2]}: ${request[3]}`]),
  ...data.faults.map((fault) => [fault[0], fault[2]]),
  ...data.clientIo.map((io) => [io[0], io[3]]),
  ...data.story,
].sort((one, other) => one[0] - other[0]);

function stateAt(member, time) {
  const all = data.states[member];
  let low = 0, high = all.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (all[middle][0] <= time) low = middle + 1; else high = middle;
  }
  return all[low - 1];
}

// ------------------------------------------------------------------ drawing

function drawAll() {
  lanes.replaceChildren();
  lanes.setAttribute("height", height);
  const marker = draw(draw(lanes, "defs", {}), "marker", {id: "head", viewBox: "0 0 8 8", refX: 7, refY: 4, markerWidth: 7, markerHeight: 7, markerUnits: "userSpaceOnUse", orient: "auto"});
  draw(marker, "path", {d: "M0 0L8 4L0 8z"});
  labelBoxes = [];
  labelLayer = draw(lanes, "g", {class: "labels"});
  drawTimes();
  if (data.failed && inView(last, last)) {
    draw(lanes, "line", {class: "failed", x1: xOf(last), x2: xOf(last), y1: 16, y2: height});
    draw(lanes, "text", {x: xOf(last) - 4, y: 12, "text-anchor": "end"}, "✗ failed");
  }
  drawFaults();
  // Labels that are drawn first take priority when space is short.
  data.members.forEach(drawMember);
  drawMarks(0);
  drawTransfers();
  drawMessages();
  drawMarks(1);
  drawRequests();
  drawClientIo();
  if (data.culprit !== null && inView(last, last)) draw(lanes, "circle", {class: "culprit", cx: xOf(last), cy: lane(data.culprit), r: 9});
  lanes.append(labelLayer);
  draw(lanes, "line", {class: "now", id: "line", y1: 0, y2: height});
  drawNow();
}

function drawTimes() {
  if (even) {
    let right = 0;
    for (const time of knots) {
      const x = xOf(time);
      if (x < Math.max(LEFT, right) || x > LEFT + width() - (data.failed ? 110 : 0)) continue;
      draw(lanes, "line", {class: "grid", x1: x, x2: x, y1: 16, y2: height});
      right = x + 8 + draw(lanes, "text", {class: "small", x: x + 2, y: 12}, `${(time / 1e9).toFixed(3)}s`).getComputedTextLength();
    }
    return;
  }
  const unit = 10 ** Math.floor(Math.log10((to - from) / 4));
  const step = (to - from) / unit > 20 ? 5 * unit : (to - from) / unit > 8 ? 2 * unit : unit;
  for (let time = Math.ceil(from / step) * step; time <= to; time += step) {
    draw(lanes, "line", {class: "grid", x1: xOf(time), x2: xOf(time), y1: 16, y2: height});
    draw(lanes, "text", {class: "small", x: xOf(time) + 2, y: 12}, `${+(time / 1e9).toFixed(6)}s`);
  }
}

function drawFaults() {
  for (const fault of data.faults) {
    const [begin, end, text] = fault;
    if (!inView(begin, end)) continue;
    const x = leftOf(begin), y = 20 + fault.row * ROW;
    const bar = draw(lanes, "rect", {class: matches(text) ? "fault match" : "fault", x, y, width: Math.max(4, rightOf(end) - x), height: ROW - 4});
    explain(bar, begin, text);
    label(text, x + 4, [y + 11]);
  }
}

function drawMember(name, member) {
  const y = lane(member), all = data.states[member];
  draw(lanes, "text", {x: 8, y: y + 4, "font-weight": 700}, name);
  const texts = [];
  for (let number = 0; number < all.length; number++) {
    const state = all[number], begin = state[0], end = number + 1 < all.length ? all[number + 1][0] : last;
    if (!inView(begin, end)) continue;
    const x1 = leftOf(begin), x2 = rightOf(end), role = state.length > 1 ? state[1] : 4;
    draw(lanes, "line", {class: LINES[role], x1, x2: Math.max(x2, x1 + 1), y1: y, y2: y});
    if (role < 4 && state[5] > state[8]) draw(lanes, "rect", {class: "unsynced", x: x1, y: y + 7, width: Math.max(3, x2 - x1), height: 6});
    const text = role === 4 ? "✗ down" : `${role === 3 ? "★ " : role ? "? " : ""}${ROLES[role]}, term ${state[2]}`;
    if (text !== texts.at(-1)?.[0]) texts.push([text, x1, role]);
  }
  // If not all labels fit, prefer "leader" and "down", then the most recent.
  for (const [text, x] of texts.reverse().sort((one, other) => (other[2] > 2) - (one[2] > 2))) label(text, x + 3, [y - 11], "role");
}

function drawMarks(routine) {
  const selected = data.marks.filter((mark) => mark[3] === routine && inView(mark[0], mark[0]));
  if (routine && selected.length > 120) return;
  for (const [time, member, text] of selected.slice(-200).reverse()) {
    const x = xOf(time), y = lane(member);
    if (!label(text, x + 3, [y + 26, y + 38, y - 24, y + 50, y - 36], routine ? "mark" : "mark rare") && routine) continue;
    explain(draw(lanes, "circle", {class: `dot${matches(text) ? " match" : ""}`, cx: x, cy: y, r: 3.5}), time, `${data.members[member]} ${text}`);
  }
}

function drawTransfers() {
  for (const [sent, source, target, arrived, text] of data.transfers) {
    if (!inView(sent, arrived ?? sent)) continue;
    const down = Math.sign(target - source), y1 = lane(source) + 7 * down;
    const [x, y] = arrived === null ? [xOf(sent) + 8, y1 + 40 * down] : [Math.max(xOf(arrived), xOf(sent) + 1), lane(target) - 7 * down];
    const arrow = draw(lanes, "path", {class: "arrow transfer", d: `M${xOf(sent)} ${y1}L${x} ${y}`, "marker-end": "url(#head)"});
    const caption = arrived === null ? `${text} to ${data.members[target]} (never arrived)` : text;
    explain(arrow, sent, `${data.members[source]} sends a ${caption}`);
    label(caption, x + 4, (arrived === null ? [8, 20, -8] : [-30, -42, -18, -54, -66]).map((by) => y + by * down), "mark rare");
  }
}

function drawMessages() {
  let selected = data.messages.filter((message) => (lost || message[3].length) && inView(message[0], Math.max(message[0], ...message[3])));
  if (data.programs && even) selected = selected.filter((message) => message[5] === 2);
  if (even) selected = selected.filter((message) => (message[3].length ? message[3] : [message[0]]).some(isExplained));
  const all = selected.length;
  // With too many messages, drop heartbeats and acknowledgements first, then messages unrelated to the failure.
  if (selected.length > MESSAGES_MAX) selected = selected.filter((message) => message[5] === 2 || message[7]);
  if (selected.length > MESSAGES_MAX) selected = selected.filter((message) => message[7]);
  selected = selected.slice(-MESSAGES_MAX);
  byId("found").textContent = all > selected.length ? `${all - selected.length} messages hidden; zoom in to see them` : "";
  const labels = selected.length < 60;
  for (const [sent, source, target, arrived, text, kind, late, highlighted, short] of selected.reverse()) {
    const found = matches(text) ? " match" : "", down = Math.sign(target - source);
    const y1 = lane(source) + 7 * down, y2 = lane(target) - 7 * down;
    if (!arrived.length) {
      const x = xOf(sent), y = y1 + 18 * down;
      draw(lanes, "path", {class: `arrow lost${kind ? "" : " routine"}${found}`, d: `M${x} ${y1}L${x + 4} ${y}`});
      draw(lanes, "path", {class: "cross", d: `M${x + 1} ${y - 3}l6 6m0-6l-6 6`});
      explain(draw(lanes, "path", {class: "hit", d: `M${x} ${y1}L${x + 4} ${y}`}), sent, `lost: ${text}`);
    }
    arrived.forEach((time, number) => {
      if (even && !isExplained(time)) return;
      const d = `M${xOf(sent)} ${y1}L${Math.max(xOf(time), xOf(sent) + 1)} ${y2}`;
      const again = late || number ? " late" : "";
      draw(lanes, "path", {class: `arrow${kind ? "" : " routine"}${again}${highlighted ? " highlighted" : ""}${found}`, d, "marker-end": "url(#head)"});
      explain(draw(lanes, "path", {class: "hit", d}), time, number ? `duplicate: ${text}` : text);
      // Put the label next to the arrow, near its head.
      const x = xOf(time) - 0.3 * (xOf(time) - xOf(sent)) * LANE / Math.abs(y2 - y1);
      if (labels) label(short, x + 4, (down > 0 ? [-30, -42, -54, -18] : [44, 56, 32, 20]).map((by) => y2 + by));
    });
  }
}

function drawRequests() {
  for (const client of clients) draw(lanes, "text", {x: 8, y: firstRow[client] + 12}, truncate(client, 36));
  const selected = data.requests.filter((request) => inView(request[0], endOf(request)));
  for (const request of selected.reverse()) {
    const [startedAt, client, node, summary, completedAt, answer, effect, , refused] = request;
    const end = endOf(request), text = `${client || "a client"} asks ${node}: ${summary}; result: ${answer}`;
    const x = leftOf(startedAt), y = firstRow[client || "others"] + request.row * 2 * ROW + 2;
    const kind = `call${completedAt === null ? " open" : ""}${matches(text) ? " match" : ""}`;
    const length = Math.max(4, rightOf(end) - x);
    explain(draw(lanes, "rect", {class: kind, x, y, width: length, height: ROW - 5}), startedAt, text);
    // The table of calls already describes the requests of the user's programs.
    if (!data.programs && selected.length < 100) label(`asks ${node}: ${truncate(summary, 70)} → ${truncate(answer, 50)}`, x, [y + 24, y + 36, y + 10]);
    if (refused && inView(end, end)) draw(lanes, "path", {class: "cross", d: `M${rightOf(end) - 8} ${y + 3}l6 6m0-6l-6 6`});
    if (effect !== null && inView(effect, effect)) draw(lanes, "path", {class: "effect", d: `M${xOf(effect)} ${y + 1}l5 5-5 5-5-5z`});
  }
}

// Draw Redis commands and replies, and watch traffic.
function drawClientIo() {
  const selected = data.clientIo.filter((io) => inView(io[0], io[0])).slice(-200);
  for (const [time, client, summary, text] of selected.length > 12 ? selected.reverse() : selected) {
    const x = xOf(time), y = firstRow[client] + 8;
    explain(draw(lanes, "circle", {class: `dot${matches(text) ? " match" : ""}`, cx: x, cy: y, r: 3.5}), time, text);
    label(truncate(summary, 90), x + 3, [0, 1, 2, 3, 4].map((row) => y + 18 + row * 12));
  }
}

function drawProbabilities() {
  const chart = byId("chart"), count = data.probabilities.length;
  byId("probabilities").hidden = !count;
  chart.replaceChildren();
  const step = (Math.max(320, chart.clientWidth) - 16) / count;
  data.probabilities.forEach(([time, runs, failed], number) => {
    const share = failed / runs, x = 8 + number * step, high = 100 * share;
    const bar = draw(chart, "rect", {x, y: 122 - high, width: Math.max(2, step - 4), height: Math.max(1, high)});
    explain(bar, time, `${failed} of ${runs} runs still fail`);
    draw(chart, "text", {class: "small", x, y: 116 - high}, `${Math.round(100 * share)}%`);
    draw(chart, "text", {class: "small", x, y: 138}, (time / 1e9).toFixed(3));
  });
}

// ------------------------------------------------------------------ the user's programs

// Append an HTML element. As in `draw`, user data is inserted only as text.
function add(parent, name, className, text = "") {
  return parent.appendChild(Object.assign(document.createElement(name), {className, textContent: text}));
}

// Add a row with an arrow between the left edges of two columns, where their calls start.
function addArrow(table, columns, from, to) {
  const row = add(table.tBodies[0], "tr", "message");
  add(row, "th", "");
  for (let skipped = 0; skipped < Math.min(from, to); skipped++) row.insertCell();
  const cell = row.insertCell();
  cell.colSpan = Math.abs(to - from);
  const arrow = add(cell, "div", from < to ? "right" : "left");
  arrow.setAttribute("role", "img");
  arrow.setAttribute("aria-label", arrow.title = `from ${columns[from]} to ${columns[to]}`);
  for (let rest = Math.max(from, to); rest < columns.length; rest++) row.insertCell();
}

// Fill the table of calls. It has a column for each host that runs a program, and one for the test.
function fillCalls() {
  const columnOf = (call) => call.member || "The test";
  const peerOf = (call) => call.peer === "test" ? "The test" : call.peer;
  const used = new Set(data.calls.filter((call) => call.actor).flatMap((call) => [columnOf(call), peerOf(call) || columnOf(call)]));
  const columns = [...new Set(["The test", ...data.members, ...used])].filter((name) => used.has(name));
  const table = byId("calls");
  for (const name of columns.length ? columns : ["Event"]) add(table.tHead.rows[0], "th", "", name);
  for (const call of data.calls) {
    const column = call.actor ? columns.indexOf(columnOf(call)) : 0;
    if (call.peer && peerOf(call) !== columnOf(call)) addArrow(table, columns, column, columns.indexOf(peerOf(call)));
    const row = table.tBodies[0].insertRow();
    add(row, "th", "", `${(call.at / 1e9).toFixed(3)}s`);
    // A cell starts in its member's column and extends to the right edge, which leaves room for long calls.
    for (let skipped = 0; skipped < column; skipped++) row.insertCell();
    const cell = add(row, "td", `row-${call.kind}`);
    cell.colSpan = Math.max(1, columns.length - column);
    const line = add(cell, "div", "");
    add(line, call.stack.length ? "code" : "span", "", call.text);
    if (call.outcome) add(add(line, "strong", "", " → "), "code", "", call.outcome).style.fontWeight = "inherit";
    for (const remark of call.remarks) add(cell, "div", "remark", remark);
    if (call.actor && !call.stack.length) add(cell, "div", "actor", call.actor);
    call.stack.forEach(([place, code], number) => {
      const source = add(cell, "div", "source", `${number ? "↳" : `${call.actor},`} ${place} `);
      if (number === call.stack.length - 1) add(source, "code", "", code); else source.title = code;
    });
  }
}

// ------------------------------------------------------------------ state at the cursor

// Render the tail of a log as boxes, each with the index and the term of an entry.
function entries(end, terms, commit, disk) {
  const before = end - terms.length;
  return [end ? before ? `…${before} ` : "" : "empty", ...terms.map((term, number) => {
    const box = document.createElement("span"), of = document.createElement("sub"), index = before + number + 1;
    box.className = `entry${index <= commit ? " committed" : ""}${index > disk ? " unwritten" : ""}`;
    of.textContent = term;
    box.append(index, of);
    return box;
  })];
}

function drawNow() {
  byId("now").value = now;
  byId("clock").textContent = seconds(now);
  const line = byId("line"), x = xOf(now);
  line.setAttribute("x1", x);
  line.setAttribute("x2", x);
  line.setAttribute("visibility", inView(now, now) && !(data.failed && now === last) ? "visible" : "hidden");
  byId("states").replaceChildren(...data.members.map((name, member) => {
    const state = stateAt(member, now), row = document.createElement("tr"), head = document.createElement("th");
    head.textContent = name;
    row.append(head);
    const [, role, term, leader, vote, log, commit, applied, disk, diskTerm, diskVote, terms, checkpoint, members] = state ?? [];
    const cells = state === undefined || state.length < 2
      ? [state ? "✗ down" : "not started", "", "", "", "", "", "", ""]
      : [role === 0 && leader !== "none" ? `follower of ${leader}` : role === 3 ? "★ leader" : ROLES[role], term, vote, "", commit, applied,
        `entries up to ${disk}, term ${diskTerm}, vote: ${diskVote}${checkpoint ? `, checkpoint ${checkpoint}` : ""}`, members];
    for (const text of cells) row.insertCell().textContent = text;
    if (role === 3) row.cells[1].className = "leading";
    if (terms) row.cells[4].append(...entries(log, terms, commit, disk));
    return row;
  }));
  let current = null;
  for (const item of byId("story").children) {
    item.firstChild.classList.remove("current");
    if (+item.dataset.at <= now) current = item;
  }
  current?.firstChild.classList.add("current");
}

function seek(time, text) {
  now = Math.min(last, Math.max(first, time));
  const middle = scale(now);
  if (middle < from || middle > to) setView(middle - (to - from) / 2, middle + (to - from) / 2); else drawNow();
  byId("description").textContent = text ?? "";
}

function setView(begin, end) {
  const [min, max] = [scale(first), scale(last)];
  const length = Math.min(max - min, Math.max(even ? 2 : 20000, end - begin));
  from = Math.min(Math.max(min, begin), max - length);
  to = from + length;
  drawAll();
}

const zoom = (factor, around = scale(now)) => setView(around - (around - from) * factor, around + (to - around) * factor);

// Show the initial view: all of a short run, or part of a long one.
function resetView() {
  byId("even").setAttribute("aria-pressed", even);
  byId("lost").setAttribute("aria-pressed", lost);
  if (even) setView(scale(data.focus) - 2, scale(data.focus) - 2 + IN_VIEW); else setView(...data.view);
}

function next(step, selected = events) {
  const found = step > 0 ? selected.find((entry) => entry[0] > now) : selected.findLast((entry) => entry[0] < now);
  if (found) seek(found[0], selected.filter((entry) => entry[0] === found[0]).map((entry) => entry[1]).join("\n"));
}

// ------------------------------------------------------------------ user interaction

byId("title").textContent = data.title;
byId("guarantee").textContent = data.guarantee ? `Guarantee: ${data.guarantee}` : "";
byId("run").textContent = data.setting ? `${data.run}. Settings: ${data.setting}.` : data.run;
byId("failure").textContent = data.culprit === null ? "" : `✗ ${data.end[0]}`;
byId("last").textContent = data.end.join("\n");
Object.assign(byId("now"), {min: first, max: last});
for (const [time, text] of data.story) {
  const item = document.createElement("li"), button = document.createElement("button"), clock = document.createElement("time");
  clock.textContent = `${(time / 1e9).toFixed(3)}s`;
  button.append(clock, text);
  button.type = "button";
  button.addEventListener("click", () => seek(time, text));
  item.dataset.at = time;
  item.append(button);
  byId("story").append(item);
}
byId("now").addEventListener("input", () => seek(+byId("now").value));
byId("whole").addEventListener("click", () => setView(scale(first), scale(last)));
byId("even").addEventListener("click", () => { even = !even; resetView(); });
byId("lost").addEventListener("click", () => { lost = !lost; resetView(); });
byId("end").addEventListener("click", () => seek(last));
byId("zoom-in").addEventListener("click", () => zoom(0.5));
byId("zoom-out").addEventListener("click", () => zoom(2));
byId("find").addEventListener("input", () => {
  query = byId("find").value.trim().toLowerCase();
  drawAll();
  const count = events.filter((entry) => matches(entry[1])).length;
  byId("found").textContent = query && `${count} found`;
});
byId("find").addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  const selected = events.filter((entry) => matches(entry[1]));
  if (selected.length && selected[selected.length - 1][0] <= now) now = first - 1;
  next(event.shiftKey ? -1 : 1, selected);
});
document.addEventListener("keydown", (event) => {
  if (!byId("cluster").open || event.target.matches("input[type=search]") || event.ctrlKey || event.metaKey || event.altKey) return;
  const action = {
    ArrowRight: () => next(1), ArrowLeft: () => next(-1), "+": () => zoom(0.5), "-": () => zoom(2),
    Home: () => seek(first), End: () => seek(last), "/": () => byId("find").focus(),
  }[event.key];
  if (action) {
    event.preventDefault();
    action();
  }
});
lanes.addEventListener("wheel", (event) => {
  if (!event.ctrlKey) return;
  event.preventDefault();
  zoom(event.deltaY > 0 ? 1.25 : 0.8, from + (event.offsetX - LEFT) / width() * (to - from));
}, {passive: false});
lanes.addEventListener("pointerdown", (event) => {
  const x = event.clientX, [begin, end] = [from, to];
  const move = (moved) => {
    const by = (x - moved.clientX) / width() * (end - begin);
    if (Math.abs(x - moved.clientX) > 3) setView(begin + by, end + by);
  };
  document.addEventListener("pointermove", move);
  document.addEventListener("pointerup", () => document.removeEventListener("pointermove", move), {once: true});
});
// For a failure in the user's code, the programs come first, and the members and their messages are folded away.
byId("programs").hidden = !data.programs;
byId("cluster").open = !data.programs;
byId("cluster").firstElementChild.hidden = !data.programs;
byId("story-title").hidden = data.programs;
if (data.programs) fillCalls();
byId("cluster").addEventListener("toggle", drawAll);
addEventListener("resize", () => { drawAll(); drawProbabilities(); });
resetView();
drawProbabilities();
