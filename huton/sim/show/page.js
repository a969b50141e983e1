"use strict";
const data = JSON.parse(document.getElementById("data").textContent);
const at = (id) => document.getElementById(id);
const [first, last] = data.range;
const clients = [...new Set(data.requests.map((request) => request[1] || "others"))].sort();
const LEFT = Math.max(70, ...clients.map((client) => 16 + 6.5 * Math.min(36, client.length)));
const RIGHT = 40, LANE = 84, ROW = 18, MOST = 1500;
const ROLES = ["follows", "asks for pre-votes", "asks for votes", "leads", "down"];
const LINES = ["follows", "asks", "asks", "leads", "down"];
const lanes = at("lanes");
let now = data.failed ? last : data.view[0], wanted = "", even = data.few || data.failed, lost = !data.silent, from = 0, to = 1;

// Even steps of a failure are those of its story: many a check fires after seconds in which nothing but heartbeats came.
const toldAt = new Set([last, ...data.story.map((line) => line[0])]);
const isTold = (time) => !data.failed || data.programs || toldAt.has(time);

// Where little happens at long intervals, each thing that arrives gets as much room as any other; beside people's
// programs it is what they ask for and are told.
const knots = [...new Set([
  first, last, ...data.requests.map((request) => request[0]), ...data.faults.map((fault) => fault[0]),
  ...(data.programs ? data.requests.map((request) => request[4] ?? last) : data.messages.flatMap((message) => message[3].filter(isTold))),
  ...(data.failed && !data.programs ? data.requests.map((request) => request[4] ?? last) : []),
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
const place = (time) => LEFT + (scale(time) - from) / (to - from) * width();
const inView = (begin, end) => scale(end) >= from && scale(begin) <= to;
const leftOf = (time) => Math.max(LEFT, place(time)), rightOf = (time) => Math.min(LEFT + width(), place(time));
const matches = (text) => wanted !== "" && text.toLowerCase().includes(wanted);

// Everything that users have written goes through here: it is text, and never markup.
function draw(parent, name, attributes, text) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const key in attributes) node.setAttribute(key, attributes[key]);
  if (text !== undefined) node.textContent = text;
  parent.append(node);
  return node;
}

function explain(node, time, text) {
  draw(node, "title", {}, `${seconds(time)} ${text}`);
  node.addEventListener("click", () => go(time, text));
}

// ------------------------------------------------------------------ what there is

// Gives each thing the first row in which there is room, and returns how many rows that takes.
function pack(things, begin, end, most) {
  const rows = [];
  for (const thing of things) {
    let row = rows.findIndex((until) => until < begin(thing));
    if (row < 0) row = rows.push(0) - 1;
    rows[row] = Math.max(rows[row], end(thing));
    thing.row = Math.min(row, most - 1);
  }
  return Math.min(rows.length, most);
}

const endOf = (request) => request[4] ?? request[7] ?? last;
const top0 = 26 + pack(data.faults, (fault) => fault[0], (fault) => fault[1], 6) * ROW;
const lane = (member) => top0 + 30 + member * LANE;
const bottom = top0 + 10 + data.members.length * LANE;
const firstRow = {};
let height = bottom;
for (const client of clients) {
  const own = data.requests.filter((request) => (request[1] || "others") === client);
  firstRow[client] = height;
  height += ROW * pack(own, (request) => request[0], endOf, 4);
}
height += 14;

const moments = [
  ...data.messages.filter((message) => message[5] > 0 || message[7]).flatMap((message) => message[3].map((time) => [time, message[4]])),
  ...data.requests.map((request) => [request[0], `${request[1] || "a client"} asks ${request[2]}: ${request[3]}`]),
  ...data.faults.map((fault) => [fault[0], fault[2]]),
  ...data.story,
].sort((one, other) => one[0] - other[0]);

function standAt(member, time) {
  const all = data.stands[member];
  let low = 0, high = all.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (all[middle][0] <= time) low = middle + 1; else high = middle;
  }
  return all[low - 1];
}

// ------------------------------------------------------------------ the drawing

function drawAll() {
  lanes.replaceChildren();
  lanes.setAttribute("height", height);
  const marker = draw(draw(lanes, "defs", {}), "marker", {id: "head", viewBox: "0 0 8 8", refX: 7, refY: 4, markerWidth: 7, markerHeight: 7, markerUnits: "userSpaceOnUse", orient: "auto"});
  draw(marker, "path", {d: "M0 0L8 4L0 8z"});
  drawTimes();
  drawFaults();
  data.members.forEach(drawMember);
  drawMessages();
  drawRequests();
  if (data.failed && inView(last, last)) {
    draw(lanes, "line", {class: "failed", x1: place(last), x2: place(last), y1: 16, y2: height});
    draw(lanes, "text", {x: place(last) - 4, y: 12, "text-anchor": "end"}, "✗ failed");
  }
  draw(lanes, "line", {class: "now", id: "line", y1: 0, y2: height});
  drawNow();
}

function drawTimes() {
  if (even) {
    let right = 0;
    for (const time of knots) {
      const x = place(time);
      if (x < Math.max(LEFT, right) || x > LEFT + width() - (data.failed ? 100 : 0)) continue;
      draw(lanes, "line", {class: "grid", x1: x, x2: x, y1: 16, y2: height});
      draw(lanes, "text", {class: "small", x: x + 2, y: 12}, `${(time / 1e9).toFixed(3)}s`);
      right = x + 48;
    }
    return;
  }
  const unit = 10 ** Math.floor(Math.log10((to - from) / 4));
  const step = (to - from) / unit > 20 ? 5 * unit : (to - from) / unit > 8 ? 2 * unit : unit;
  for (let time = Math.ceil(from / step) * step; time <= to; time += step) {
    draw(lanes, "line", {class: "grid", x1: place(time), x2: place(time), y1: 16, y2: height});
    draw(lanes, "text", {class: "small", x: place(time) + 2, y: 12}, `${+(time / 1e9).toFixed(6)}s`);
  }
}

function drawFaults() {
  for (const fault of data.faults) {
    const [begin, end, text] = fault;
    if (!inView(begin, end)) continue;
    const x = leftOf(begin), y = 20 + fault.row * ROW;
    const bar = draw(lanes, "rect", {class: matches(text) ? "fault match" : "fault", x, y, width: Math.max(4, rightOf(end) - x), height: ROW - 4});
    explain(bar, begin, text);
    // Beside the bar where there is no room behind its beginning.
    const late = x + 4 + 6 * text.length > LEFT + width() + RIGHT;
    draw(lanes, "text", {class: "small", x: late ? x - 4 : x + 4, y: y + 11, "text-anchor": late ? "end" : "start"}, text);
  }
}

function drawMember(name, member) {
  const y = lane(member), all = data.stands[member];
  draw(lanes, "text", {x: 8, y: y + 4, "font-weight": 700}, name);
  let shown = "", labelled = -100;
  for (let number = 0; number < all.length; number++) {
    const stand = all[number], begin = stand[0], end = number + 1 < all.length ? all[number + 1][0] : last;
    if (!inView(begin, end)) continue;
    const x1 = leftOf(begin), x2 = rightOf(end), role = stand.length > 1 ? stand[1] : 4;
    draw(lanes, "line", {class: LINES[role], x1, x2: Math.max(x2, x1 + 1), y1: y, y2: y});
    if (role < 4 && stand[5] > stand[8]) draw(lanes, "rect", {class: "unsynced", x: x1, y: y + 7, width: Math.max(3, x2 - x1), height: 6});
    const label = role === 4 ? "✗ down" : `${role === 3 ? "★ " : role ? "? " : ""}${ROLES[role]}, term ${stand[2]}`;
    if (label !== shown && (x1 - labelled > 6 * shown.length || role > 2)) {
      // What is over before it can be read gives way to what matters more.
      if (x1 - labelled <= 6 * shown.length) lanes.querySelector(`.of${member}:last-of-type`)?.remove();
      draw(lanes, "text", {class: `small of${member}`, x: x1 + 3, y: y - 10}, label);
      [shown, labelled] = [label, x1];
    }
  }
}

function drawMessages() {
  let some = data.messages.filter((message) => (lost || message[3].length) && inView(message[0], Math.max(message[0], ...message[3])));
  if (data.programs && even) some = some.filter((message) => message[5] === 2);
  if (even) some = some.filter((message) => (message[3].length ? message[3] : [message[0]]).some(isTold));
  const all = some.length;
  // Heartbeats go first, and then what led to nothing.
  if (some.length > MOST) some = some.filter((message) => message[5] === 2 || message[7]);
  if (some.length > MOST) some = some.filter((message) => message[7]);
  some = some.slice(-MOST);
  at("found").textContent = all > some.length ? `${all - some.length} messages are not drawn: go closer` : "";
  const labels = some.length < 60;
  for (const [sent, source, target, arrived, text, kind, late, lit, short] of some) {
    const found = matches(text) ? " match" : "", down = Math.sign(target - source);
    const y1 = lane(source) + 7 * down, y2 = lane(target) - 7 * down;
    if (!arrived.length) {
      const x = place(sent), y = y1 + 18 * down;
      draw(lanes, "path", {class: `arrow lost${kind ? "" : " usual"}${found}`, d: `M${x} ${y1}L${x + 4} ${y}`});
      draw(lanes, "path", {class: "cross", d: `M${x + 1} ${y - 3}l6 6m0-6l-6 6`});
      explain(draw(lanes, "path", {class: "hit", d: `M${x} ${y1}L${x + 4} ${y}`}), sent, `lost: ${text}`);
    }
    arrived.forEach((time, number) => {
      if (even && !isTold(time)) return;
      const d = `M${place(sent)} ${y1}L${Math.max(place(time), place(sent) + 1)} ${y2}`;
      const again = late || number ? " late" : "";
      draw(lanes, "path", {class: `arrow${kind ? "" : " usual"}${again}${lit ? " lit" : ""}${found}`, d, "marker-end": "url(#head)"});
      explain(draw(lanes, "path", {class: "hit", d}), time, number ? `once more: ${text}` : text);
      if (labels) {
        // Above what the member's line says of itself, and within the picture.
        const x = place(time), y = down > 0 ? y2 - 17 : y2 + 14, outside = x > LEFT + width() - 50;
        draw(lanes, "text", {class: "small", x: outside ? x - 4 : x + 4, y, "text-anchor": outside ? "end" : "start"}, short);
      }
    });
  }
}

function drawRequests() {
  for (const client of clients) draw(lanes, "text", {x: 8, y: firstRow[client] + 12}, client);
  for (const request of data.requests) {
    const [asked, client, node, what, told, answer, effect, , refused] = request;
    const end = endOf(request);
    if (!inView(asked, end)) continue;
    const text = `${client || "a client"} asks ${node}: ${what}; told: ${answer}`;
    const x = leftOf(asked), y = firstRow[client || "others"] + request.row * ROW + 2;
    const kind = `call${told === null ? " open" : ""}${matches(text) ? " match" : ""}`;
    const length = Math.max(4, rightOf(end) - x);
    explain(draw(lanes, "rect", {class: kind, x, y, width: length, height: ROW - 5}), asked, text);
    if (length > 60) draw(lanes, "text", {class: "small", x: x + 10, y: y + 10}, what.slice(0, length / 6 - 2));
    if (refused && inView(end, end)) draw(lanes, "path", {class: "cross", d: `M${rightOf(end) - 8} ${y + 3}l6 6m0-6l-6 6`});
    if (effect !== null && inView(effect, effect)) draw(lanes, "path", {class: "effect", d: `M${place(effect)} ${y + 1}l5 5-5 5-5-5z`});
  }
}

function drawOdds() {
  const chart = at("chances"), count = data.odds.length;
  at("odds").hidden = !count;
  chart.replaceChildren();
  const step = (Math.max(320, chart.clientWidth) - 16) / count;
  data.odds.forEach(([time, runs, failed], number) => {
    const share = failed / runs, x = 8 + number * step, high = 100 * share;
    const bar = draw(chart, "rect", {x, y: 122 - high, width: Math.max(2, step - 4), height: Math.max(1, high)});
    explain(bar, time, `${failed} of ${runs} runs still fail`);
    draw(chart, "text", {class: "small", x, y: 116 - high}, `${Math.round(100 * share)}%`);
    draw(chart, "text", {class: "small", x, y: 138}, (time / 1e9).toFixed(3));
  });
}

// ------------------------------------------------------------------ one moment

function drawNow() {
  at("now").value = now;
  at("clock").textContent = seconds(now);
  const line = at("line"), x = place(now);
  line.setAttribute("x1", x);
  line.setAttribute("x2", x);
  line.setAttribute("visibility", inView(now, now) ? "visible" : "hidden");
  at("stands").replaceChildren(...data.members.map((name, member) => {
    const stand = standAt(member, now), row = document.createElement("tr"), head = document.createElement("th");
    head.textContent = name;
    row.append(head);
    const [, role, term, leader, vote, log, commit, applied, disk, diskTerm, diskVote] = stand ?? [];
    const cells = stand === undefined || stand.length < 2
      ? [stand ? "✗ down" : "not started", "", "", "", "", "", ""]
      : [role === 0 ? `follows ${leader}` : role === 3 ? "★ leads" : ROLES[role], term, vote, log, commit, applied,
        `entries up to ${disk}${log > disk ? " ⚠ fewer than in its log" : ""}, term ${diskTerm}, vote: ${diskVote}`];
    for (const text of cells) row.insertCell().textContent = text;
    if (role === 3) row.cells[1].className = "leading";
    return row;
  }));
  let current = null;
  for (const item of at("story").children) {
    item.firstChild.classList.remove("current");
    if (+item.dataset.at <= now) current = item;
  }
  current?.firstChild.classList.add("current");
}

function go(time, text) {
  now = Math.min(last, Math.max(first, time));
  const middle = scale(now);
  if (middle < from || middle > to) look(middle - (to - from) / 2, middle + (to - from) / 2); else drawNow();
  at("said").textContent = text ?? "";
}

function look(begin, end) {
  const [least, most] = [scale(first), scale(last)];
  const length = Math.min(most - least, Math.max(even ? 2 : 20000, end - begin));
  from = Math.min(Math.max(least, begin), most - length);
  to = from + length;
  drawAll();
}

const zoom = (factor, around = scale(now)) => look(around - (around - from) * factor, around + (to - around) * factor);

// What is in view at first: all of a short run, and the end of a long one.
function begin() {
  at("even").setAttribute("aria-pressed", even);
  at("lost").setAttribute("aria-pressed", lost);
  if (!even) look(...data.view); else if (data.failed) look(scale(last) - 24, scale(last)); else look(0, 24);
}

function next(step, some = moments) {
  const found = step > 0 ? some.find((moment) => moment[0] > now) : some.findLast((moment) => moment[0] < now);
  if (found) go(found[0], some.filter((moment) => moment[0] === found[0]).map((moment) => moment[1]).join("\n"));
}

// ------------------------------------------------------------------ whoever looks at it

at("title").textContent = data.title;
at("promise").textContent = data.promise ? `Promised: ${data.promise}` : "";
at("run").textContent = data.run;
at("last").textContent = data.end.join("\n");
Object.assign(at("now"), {min: first, max: last});
for (const [time, text] of data.story) {
  const item = document.createElement("li"), button = document.createElement("button"), clock = document.createElement("time");
  clock.textContent = `${(time / 1e9).toFixed(3)}s`;
  button.append(clock, text);
  button.type = "button";
  button.addEventListener("click", () => go(time, text));
  item.dataset.at = time;
  item.append(button);
  at("story").append(item);
}
at("now").addEventListener("input", () => go(+at("now").value));
at("whole").addEventListener("click", () => look(scale(first), scale(last)));
at("even").addEventListener("click", () => { even = !even; begin(); });
at("lost").addEventListener("click", () => { lost = !lost; begin(); });
at("end").addEventListener("click", () => go(last));
at("closer").addEventListener("click", () => zoom(0.5));
at("wider").addEventListener("click", () => zoom(2));
at("find").addEventListener("input", () => {
  wanted = at("find").value.trim().toLowerCase();
  drawAll();
  const count = moments.filter((moment) => matches(moment[1])).length;
  at("found").textContent = wanted && `${count} found`;
});
at("find").addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  const some = moments.filter((moment) => matches(moment[1]));
  if (some.length && some[some.length - 1][0] <= now) now = first - 1;
  next(event.shiftKey ? -1 : 1, some);
});
document.addEventListener("keydown", (event) => {
  if (event.target.matches("input[type=search]") || event.ctrlKey || event.metaKey || event.altKey) return;
  const does = {
    ArrowRight: () => next(1), ArrowLeft: () => next(-1), "+": () => zoom(0.5), "-": () => zoom(2),
    Home: () => go(first), End: () => go(last), "/": () => at("find").focus(),
  }[event.key];
  if (does) {
    event.preventDefault();
    does();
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
    if (Math.abs(x - moved.clientX) > 3) look(begin + by, end + by);
  };
  document.addEventListener("pointermove", move);
  document.addEventListener("pointerup", () => document.removeEventListener("pointermove", move), {once: true});
});
addEventListener("resize", () => { drawAll(); drawOdds(); });
begin();
drawOdds();
// What went wrong in the end is in view before anybody asks.
if (data.failed && data.end[0]?.startsWith("the last step")) at("said").textContent = data.end[0];
