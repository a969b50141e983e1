/* Line charts of the last 15 minutes. */
const TREND_S = 900;
const CHARTS = [
  {title: "Reads", key: "reads", unit: "per second"},
  {title: "Writes", key: "writes", unit: "per second"},
  {title: "Errors", key: "errors", unit: "per second"},
  {title: "Read latency (p99)", key: "read_ms", unit: "ms"},
  {title: "Write latency (p99)", key: "write_ms", unit: "ms"},
  {title: "Fsync latency (p99)", key: "sync_ms", unit: "ms"},
];
const PLOT = {left: 44, right: 308, top: 22, bottom: 104};

function svgElement(name, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [attribute, value] of Object.entries(attributes)) element.setAttribute(attribute, value);
  element.append(...children);
  return element;
}

/* The top of the y axis: a round number that is at least the peak, and whose half is round too. */
function axisMaximum(peak) {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, peak)));
  return power * [1, 2, 4, 6, 8, 10].find(factor => factor * power >= peak);
}

function drawChart({title, key, unit}, rows) {
  const now = rows.at(-1).at, known = rows.filter(row => row[key] !== null), peak = Math.max(0, ...known.map(row => row[key]));
  const maximum = axisMaximum(peak), format = value => `${formatNumber(value, value < 10 ? 1 : 0)} ${unit}`;
  const x = at => (PLOT.right - (PLOT.right - PLOT.left) * Math.min(1, (now - at) / TREND_S)).toFixed(1);
  const y = value => (PLOT.bottom - (PLOT.bottom - PLOT.top) * value / maximum).toFixed(1);
  const svg = svgElement("svg", {viewBox: "0 0 320 126", "aria-hidden": "true"}, svgElement("text", {x: 0, y: 10}, unit));
  for (const value of [0, maximum / 2, maximum])
    svg.append(svgElement("line", {x1: PLOT.left, x2: PLOT.right, y1: y(value), y2: y(value)}),
      svgElement("text", {x: PLOT.left - 6, y: y(value), dy: 4, "text-anchor": "end"}, value.toLocaleString("en", {notation: "compact"})));
  for (const minutes of [15, 10, 5, 0]) {
    const at = x(now - 60 * minutes);
    svg.append(svgElement("line", {x1: at, x2: at, y1: PLOT.top, y2: PLOT.bottom + 4}),
      svgElement("text", {x: at, y: PLOT.bottom + 17, "text-anchor": "middle"}, minutes ? `−${minutes} min` : "now"));
  }
  let line = "", command = "M";
  for (const row of rows) {
    if (row[key] !== null) line += `${command}${x(row.at - row.seconds)} ${y(row[key])}H${x(row.at)}`;
    command = row[key] === null ? "M" : "L";
  }
  svg.append(svgElement("path", {d: line}));
  const last = rows.at(-1)[key];
  return createElement("div", "card", createElement("h3", "", title), createElement("p", "number", last === null ? "idle" : format(last)), svg,
    createElement("p", "faint", known.length ? `peak: ${format(peak)}` : "no data yet"));
}
