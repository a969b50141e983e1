/* The counts of runs in the status section, and the tasks section: workers, schedules, limits and a list of runs, or one run. */
const PAGE_RUNS = 50, SHOWN_HOLDERS = 20, RUN_FILTERS = ["status", "task", "key", "limit_name", "limit_key"];
let runCounts = [], runsRequest = null, shownRuns = null;

const runsPlace = fields => `#${new URLSearchParams({tasks: "", ...fields})}`;
const capitalize = word => word[0].toUpperCase() + word.slice(1);
const formatSeconds = seconds => seconds === null ? "" : seconds < 10 ? `${formatNumber(seconds, 2)} s` : formatTtl(seconds);
const formatWait = wait => wait && `${wait.kind} "${wait.name}"${wait.until ? ` until ${formatTime(wait.until)}` : ""}`;

/* Each count links to its runs. */
function drawCounts({bucket, runs, limit, overdue}, selected) {
  const all = Object.values(runs).reduce((sum, count) => sum + count);
  return Object.entries({all, ...runs, overdue}).map(([status, count]) => {
    const card = link(capitalize(status), runsPlace(status === "all" ? {bucket} : {bucket, status}));
    const isCapped = status === "all" ? Object.values(runs).includes(limit) : count === limit;
    card.className = "card";
    card.append(createElement("div", `number ${count && {failed: "bad", overdue: "warn"}[status] || ""}`, formatNumber(count) + (isCapped ? "+" : "")));
    if (status === selected) card.setAttribute("aria-current", "true");
    return card;
  });
}

function drawRunCounts(buckets = []) {
  runCounts = buckets;
  byId("tasks-tab").hidden = !buckets.length;
  update("run-counts", ...buckets.flatMap(counts => [createElement("h2", "", `Task runs in the bucket "${counts.bucket}"`),
    createElement("div", "cards counts", ...drawCounts(counts))]));
}

const drawRunStatus = ({status, overdue}) => overdue ? createElement("strong", "warn", "running, overdue") :
  createElement("span", {successful: "good", failed: "bad", damaged: "bad"}[status], status);

function drawProgress(progress) {
  if (!progress) return null;
  const {done, total, message} = progress, amount = [done, total].filter(number => number !== null).map(number => formatNumber(number, 2));
  const element = createElement("span", "", [amount.join(" of "), message].filter(Boolean).join(": "));
  if (total > 0) element.prepend(Object.assign(createElement("progress"), {max: total, value: done, ariaLabel: "Progress"}));
  return element;
}

function drawRunRow(bucket, run) {
  const cell = (content, className = "") => createElement("td", className, content);
  const task = cell(link(run.task, placeWith({task: run.task, cursor: "", run: ""})));
  if (run.depth) task.prepend(createElement("span", "faint indent", `${"    ".repeat(run.depth - 1)}└ `));
  return createElement("tr", "", cell(link(run.id.slice(0, 8), runsPlace({bucket, run: run.id})), "preview"), task, cell(drawRunStatus(run)),
    cell(run.enqueued_at ? formatTime(run.enqueued_at) : "", "wide"), cell(formatSeconds(run.duration), "wide"),
    cell(run.error ?? formatWait(run.waiting) ?? drawProgress(run.progress) ?? ""));
}

const drawCells = (...contents) => createElement("tr", "", ...contents.map(content => createElement("td", "", content)));

function drawWorkers({workers = [], unserved = [], paused: pausedQueues = [], message}) {
  const queues = unserved.map(each => `"${each.queue}"`).join(", ");
  update("workers-title", `Workers: ${message ? "unknown" : formatNumber(workers.length)}`,
    createElement("strong", "warn", queues && `, but none for ${queues}`),
    ...pausedQueues.map(queue => createElement("strong", "warn", `; "${queue}" is paused`)));
  update("workers-note", message ? `Cannot list the workers: ${message}.` : "");
  updateRows("workers", workers.map(each => drawCells(each.name, each.queues.join(", "), formatNumber(each.concurrency), formatTime(each.started_at))));
}

function drawSchedules(bucket, {schedules = []}) {
  const late = schedules.filter(each => each.late).length;
  byId("schedules-section").hidden = !schedules.length;
  update("schedules-title", `Schedules: ${formatNumber(schedules.length)}`, createElement("strong", "warn", late ? `, ${late} late` : ""));
  updateRows("schedules", schedules.map(({name, rule, queue, next_at, late, last_run: run}) => drawCells(name, rule, queue,
    createElement("span", late && "warn", next_at ? formatTime(next_at) + (late ? ", late" : "") : ""),
    run ? createElement("span", "", link(run.id.slice(0, 8), runsPlace({bucket, run: run.id})), " ", drawRunStatus(run)) : "")));
}

function drawLimit(bucket, {name, per_key, total, rate, blocked, holders, holders_omitted}) {
  const bounds = [per_key && `${formatNumber(per_key)} per key`, total && `${formatNumber(total)} in total`,
    rate && `${formatNumber(rate.starts)} in ${formatNumber(rate.seconds, 3)} s${rate.per_key ? " per key" : ""}`];
  const lines = holders.slice(0, SHOWN_HOLDERS).map(({id, key, state}) => createElement("div", "",
    link(id.slice(0, 8), runsPlace({bucket, run: id})), ` ${state} `, key ? link(key, runsPlace({bucket, limit_name: name, limit_key: key})) : ""));
  if (holders_omitted || holders.length > SHOWN_HOLDERS) lines.push(createElement("div", "faint", "and more"));
  return drawCells(link(name, runsPlace({bucket, limit_name: name})), bounds.filter(Boolean).join(", "), formatNumber(blocked),
    createElement("div", "", ...lines));
}

function drawLimits(bucket, {limits = []}) {
  const blocked = limits.reduce((sum, each) => sum + each.blocked, 0);
  byId("limits-section").hidden = !limits.length;
  update("limits-title", `Limits: ${formatNumber(limits.length)}${blocked ? `; blocked runs: ${formatNumber(blocked)}` : ""}`);
  updateRows("limits", limits.map(each => drawLimit(bucket, each)));
}

/* Each list has its own loop, because that of the workers may have to wait for a silent member. */
async function followList(url, draw, signal) {
  do {
    try {
      draw(await (await fetch(url, {headers: authorization(), cache: "no-store", signal})).json());
    } catch { /* followRuns reports a lost connection. */ }
    await new Promise(resolve => setTimeout(resolve, REFRESH_MS));
  } while (!signal.aborted && !paused);
}

function drawRuns(bucket, place, page) {
  updateRows("run-rows", page.runs.map(run => drawRunRow(bucket, run)));
  const links = [];
  if (place.has("cursor")) links.push(link("Newest runs", placeWith({cursor: ""})));
  if (page.cursor) links.push(link("Older runs", placeWith({cursor: page.cursor})));
  const note = page.cursor && page.runs.length < PAGE_RUNS ? "Older runs have not been searched yet." : page.runs.length ? "" : "No runs found.";
  update("run-pages", ...links, createElement("span", "faint", note));
}

function drawRun(bucket, run) {
  const code = text => text && createElement("span", "preview", text), time = at => at && formatTime(at);
  const runLink = id => id && link(id, runsPlace({bucket, run: id}));
  const facts = {
    Task: run.task, Arguments: code(run.args), Keywords: code(run.kwargs), Status: drawRunStatus(run), Progress: drawProgress(run.progress),
    "Waits for": formatWait(run.waiting), Try: run.attempt + (run.tries ? ` of ${run.tries}` : ""), Queue: run.queue, Worker: run.worker, Parent: runLink(run.parent),
    Limit: run.limit_name, "Limit key": run.limit_key,
    Enqueued: time(run.enqueued_at), "Not before": time(run.run_after), Started: time(run.started_at), Finished: time(run.finished_at),
    Time: formatSeconds(run.duration), "Time limit": formatSeconds(run.timeout), Result: code(run.result),
    Warning: run.warnings?.join("; "),
  };
  updateRows("run-facts", Object.entries(facts).filter(([, value]) => value).map(([name, value]) =>
    makeRow(createElement("th", "", name), createElement("td", "", value))));
  const action = ["failed", "cancelled"].includes(run.status) ? "retry" : "cancel";
  // A name that a shell would interpret stays out of the command.
  const option = runCounts.length === 1 ? "" : ` --bucket ${/^[\w./-]+$/.test(bucket) ? bucket : "BUCKET"}`;
  byId("run-command").hidden = run.status === "successful";
  update("run-command", `To ${action} this run: `, createElement("code", "", `huton tasks ${action} ${run.id}${option}`));
  byId("steps-section").hidden = !run.steps.length;
  update("steps-title", run.steps_omitted ? `${formatNumber(run.steps.length)} of the steps` : "Steps");
  const outcome = ({kind, value, error}) => error ? createElement("span", "bad", error) : kind === "start" ? runLink(value?.slice(1, -1)) : code(value);
  updateRows("steps", run.steps.map(step => drawCells(formatTime(step.at), step.kind, step.name, formatSeconds(step.duration), outcome(step) ?? "")));
  byId("children-section").hidden = !run.children.length;
  updateRows("children", run.children.map(child => drawRunRow(bucket, child)));
  update("tracebacks", ...run.tracebacks.map((text, index) => createElement("section", "",
    createElement("h2", "", `Error ${index + 1} of ${run.tracebacks.length}`),
    createElement("pre", "card", new Text(text.replace(/[^\n\t]+/g, escapeControls))))).reverse());
}

function clearRuns() {
  byId("run").hidden = byId("runs").hidden = true;
  for (const id of ["runs-error", "run-rows", "run-facts", "steps", "children", "tracebacks", "workers", "schedules", "limits"]) update(id);
}

async function followRuns() {
  const place = currentPlace(), {signal} = runsRequest = new AbortController();
  const bucket = place.get("bucket") ?? runCounts[0]?.bucket ?? "tasks", id = place.get("run"), query = new URLSearchParams({local: true});
  for (const field of [...RUN_FILTERS, "cursor"].filter(field => !id && place.has(field)))
    query.set(...(field === "status" && place.get(field) === "overdue" ? ["overdue", true] : [field, place.get(field)]));
  if (!id && !RUN_FILTERS.some(field => place.has(field))) query.set("group", true);
  const base = `v1/buckets/${encodeURIComponent(bucket)}`, url = `${base}/runs${id ? `/${encodeURIComponent(id)}` : ""}?${query}`;
  if (url !== shownRuns) {
    clearRuns();
    for (const field of ["task", "key", "limit_key"]) byId(`run-${field}`).value = place.get(field) ?? "";
  }
  shownRuns = url;
  byId("workers-section").hidden = Boolean(id);
  if (id) for (const draw of [drawSchedules, drawLimits]) draw(bucket, {});
  else {
    const limitsQuery = new URLSearchParams([...query].filter(([name]) => ["local", "limit_name", "limit_key"].includes(name)));
    followList(`${base}/task-limits?${limitsQuery}`, content => drawLimits(bucket, content), signal);
    followList(`${base}/workers`, drawWorkers, signal);
    followList(`${base}/schedules?local=true`, content => drawSchedules(bucket, content), signal);
  }
  const subject = id ?? place.get("task") ?? place.get("limit_name"), title = `Task runs in the bucket "${bucket}"`;
  update("runs-place", ...(subject ? [link(title, runsPlace({bucket})), " / ", subject] : [title]));
  do {
    const counts = runCounts.find(each => each.bucket === bucket), others = runCounts.filter(each => each !== counts);
    update("run-filters", ...(counts && !id ? drawCounts(counts, place.get("status") ?? "all") : []));
    update("run-buckets", others.length ? "Other buckets: " : "", ...others.map(each => link(each.bucket, runsPlace({bucket: each.bucket}))));
    try {
      const response = await fetch(url, {headers: authorization(), cache: "no-store", signal}), content = await response.json();
      if (!response.ok) clearRuns();
      else if (id) drawRun(bucket, content);
      else drawRuns(bucket, place, content);
      byId(id ? "run" : "runs").hidden = !response.ok;
      update("runs-error", response.ok ? "" : `Cannot show ${id ? "this run" : "these runs"}: ${content.message}.`);
      if (!response.ok && response.status < 500) return;
    } catch {
      if (!signal.aborted) update("runs-error", "The connection is lost, so this data may be stale. Reconnecting…");
    }
    await new Promise(resolve => setTimeout(resolve, REFRESH_MS));
  } while (!signal.aborted && !paused);
}

byId("run-search").addEventListener("submit", event => {
  event.preventDefault();
  location.hash = placeWith({task: byId("run-task").value, key: byId("run-key").value, limit_key: byId("run-limit_key").value, cursor: ""});
});
