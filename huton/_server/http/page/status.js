/* The status section. */
function setHeadline(level, text) {
  update("headline", badge(level), text);
  const name = byId("title").dataset.name;
  document.title = `${level === "good" ? "" : BADGES[level] + ": "}${name ? name + " - " : ""}huton`;
}

function drawAdvice(serious, problem, remedy) {
  const level = serious ? "bad" : "warn";
  return createElement("li", `${level}-edge`, badge(level), createElement("strong", "", problem), createElement("p", "", remedy));
}

function drawMember(member, overview) {
  const unreachable = !member.reachable || (member.silent ?? 0) >= SILENT_S;
  const role = member.leader ? "Leader" : {voter: overview.closed ? "Voter" : "Follower", learner: "Learner (non-voting)",
    joining: "Joining (non-voting)", leaving: "Being removed"}[member.part];
  const lastSeen = overview.closed && !member.reachable ? "not contacted" : member.silent === null ? (member.reachable ? "now" : "not since this node started") : formatAge(member.silent);
  const name = createElement("th", "", member.name, member.name === overview.name ? " (this node)" : "",
    createElement("div", "faint", member.address));
  const data = createElement("td", "", member.behind === null ? "unknown" : member.behind ? `${formatNumber(member.behind)} entries behind` : "up to date");
  if (member.behind !== null) data.append(createElement("div", "faint", `at entry ${formatNumber(member.index)}`));
  if (member.full) data.prepend(createElement("div", "", badge("warn"), "out of space"));
  return makeRow(name, createElement("td", "", role), createElement("td", "", badge(unreachable ? "warn" : "good"), lastSeen), data);
}

/* Explicit ARIA roles keep the table semantics when CSS displays the row as a grid. */
function makeRow(name, ...cells) {
  const row = createElement("tr", "", name, ...cells);
  row.setAttribute("role", "row");
  name.setAttribute("role", "rowheader");
  for (const cell of cells) cell.setAttribute("role", "cell");
  return row;
}

function drawUsage(title, used, left, note) {
  const meter = document.createElement("meter");
  meter.max = Math.max(1, used + Math.max(0, left));
  meter.low = .75 * meter.max;
  meter.high = .9 * meter.max;
  meter.optimum = 0;
  meter.value = left < 0 ? meter.max : used;
  meter.setAttribute("aria-label", title);
  const full = left < 0;
  return createElement("div", "card", createElement("h3", "", title),
    createElement("p", "number", ...(full ? [badge("warn"), "full"] : [`${formatBytes(left)} left`])), meter,
    createElement("p", "faint", `${formatBytes(used)} used${note}`));
}

function drawBackups(backups) {
  const card = (title, number, ...notes) => createElement("div", "card", createElement("h3", "", title),
    createElement("p", "number", ...number), ...notes.map(note => createElement("p", "faint", note)));
  const schedule = `One is due every ${formatDuration(backups.interval)}`;
  const failures = card("Failed attempts", [formatNumber(backups.failures)], "since the cluster was created");
  const isLate = backups.log_error !== null || backups.log_lag > 4 * backups.log_interval + 10;
  const continuous = backups.log_lag === null ? [] : [
    card("Continuous backup", [badge(isLate ? "warn" : "good"), `${formatNumber(backups.log_lag, 1)} s behind`],
      `Writes are shipped after ${formatNumber(backups.log_interval, 1)} s`)];
  if (backups.age === null) return [...continuous, card("Last good backup", [badge("warn"), "none yet"], schedule), failures];
  return [
    ...continuous,
    card("Last good backup", [badge(backups.age > 2 * backups.interval ? "warn" : "good"), formatAge(backups.age)],
      `Written by ${backups.member} at ${formatTime(backups.written_at)}`, schedule),
    card("Size of that backup", [formatBytes(backups.size)],
      `${formatNumber(backups.keys)} keys at revision ${formatNumber(backups.revision)}`,
      `Written and verified in ${formatNumber(backups.duration, 1)} s`),
    failures,
  ];
}

function formatDuration(seconds) {
  const [unit, size] = [["day", 86400], ["hour", 3600], ["minute", 60]].find(([, size]) => seconds % size === 0) ?? ["second", 1];
  return seconds === size ? unit : `${formatNumber(seconds / size, 1)} ${unit}s`;
}

function drawQueue(queue) {
  const cell = (text, className = "") => createElement("td", className, text);
  const [unit, size] = [["d", 86400], ["h", 3600], ["min", 60]].find(([, size]) => queue.oldest_age >= 2 * size) ?? ["s", 1];
  return makeRow(createElement("th", "", queue.name), ...[queue.ready, queue.delayed, queue.leased].map(count => cell(formatNumber(count))),
    cell(formatNumber(queue.dead), queue.dead ? "warn" : ""),
    cell(queue.ready ? `${formatNumber(Math.floor(queue.oldest_age / size))} ${unit}` : "-"), cell(formatNumber(queue.finished), "wide"));
}

function drawQueues(overview) {
  byId("queues-section").hidden = !overview.queues.length;
  update("queues-title", overview.queues_omitted ? `${overview.queues.length} of the work queues` : "Work queues");
  update("queues", ...overview.queues.map(drawQueue));
  byId("dead-section").hidden = !overview.dead_jobs.length;
  update("dead-jobs", ...overview.dead_jobs.map(job => createElement("tr", "", createElement("td", "", job.queue),
    createElement("td", "", job.id, createElement("div", "faint", `${formatAge(job.since)}, try ${formatNumber(job.attempts)}`)),
    createElement("td", "", job.reason))));
}

function drawTolerance({failures_tolerated: count, closed, members}) {
  byId("tolerance").hidden = count === undefined || Boolean(closed) || !members.length;
  update("tolerance", count < 0 ? "Too many voters are down or full: writes have stopped." :
    `The cluster now tolerates ${count || "no"} voter ${count === 1 ? "failure" : "failures"}.`);
}

function drawAutopilot(autopilot) {
  byId("autopilot-section").hidden = !autopilot;
  if (!autopilot) return;
  update("autopilot-title", `Autopilot: this node expects ${autopilot.expect} ${autopilot.expect === 1 ? "voter" : "voters"}`);
  update("decisions", ...autopilot.decisions.reverse().map(decision =>
    createElement("li", "", createElement("time", "", formatAge(decision.age)), decision.text)));
  if (!autopilot.decisions.length) update("decisions", createElement("li", "faint", "No decisions yet."));
}

function drawStatus(overview) {
  byId("title").dataset.name = escapeControls(overview.name);
  update("title", `huton: ${overview.name}`);
  const leadership = overview.role === "leader" ? "is the leader" : overview.leader ? `follows ${overview.leader}` : "has no leader";
  const state = overview.closed ? "No program has this directory open" : `This node ${leadership}`;
  const version = overview.version ? ` Version ${overview.version}, data version ${overview.data_version}.` : "";
  update("about", `${state}.${version} Updated at ${formatTime(overview.trend.at(-1).at)}.`);
  const problems = overview.advice.filter(item => item.serious).length, all = overview.advice.length;
  if (overview.closed === "read-only") setHeadline("warn", "This member is stopped, and its data may be stale.");
  else if (!all) setHeadline("good", overview.closed ? "The data directory is closed." : "The cluster is healthy.");
  else if (problems) setHeadline("bad", "A problem is affecting clients.");
  else setHeadline("warn", "The cluster is available, but needs attention.");
  update("advice", ...overview.advice.map(item => drawAdvice(item.serious, item.what, item.todo)));
  update("members", ...overview.members.map(member => drawMember(member, overview)));
  update("members-title", overview.members.length ? "Members" : "No members yet");
  byId("members-table").hidden = !overview.members.length;
  drawTolerance(overview);
  drawAutopilot(overview.autopilot);
  update("trend", ...CHARTS.map(chart => drawChart(chart, overview.trend)));
  const disk = overview.disk, clients = Object.entries(overview.clients);
  update("disk", ...(disk.free ? [drawUsage("Data", disk.data, disk.data_room,
    overview.closed ? "; the program may set a lower quota" : ` of a quota of ${formatBytes(disk.quota)}`),
    drawUsage("Log", disk.log, disk.log_room, `; ${formatBytes(disk.free)} free on disk`)] : []),
    ...clients.map(([protocol, client]) => createElement("div", "card", createElement("h3", "", `Connections: ${protocol}`),
      createElement("p", "number", formatNumber(client.connections)), createElement("p", "faint", `of ${formatNumber(client.connections_max)}`))));
  byId("backups-title").hidden = !overview.backups;
  update("backups", ...(overview.backups ? drawBackups(overview.backups) : []));
  drawRunCounts(overview.tasks);
  drawQueues(overview);
  update("events", ...overview.events.reverse().map(event => createElement("li", "", createElement("time", "", formatTime(event.at)), event.text)));
  if (!overview.events.length) update("events", createElement("li", "faint", "No events since this node started."));
  update("buckets-title", overview.buckets.length < 100 ? `Buckets: ${overview.buckets.length}` : "The first 100 buckets");
  update("buckets", ...overview.buckets.map(bucket => createElement("tr", "", createElement("td", "", bucket.name), createElement("td", "", formatNumber(bucket.keys)))));
  update("locks-title", overview.locks.length < 100 ? `Locks: ${overview.locks.length}` : "The first 100 locks");
  update("locks", ...overview.locks.map(lock => createElement("tr", "",
    createElement("td", "", (lock.name ?? lock.name_base64) + (lock.permits ? ` (permit, n=${lock.permits})` : "")),
    createElement("td", "", lock.holder ? [lock.holder.node, lock.holder.label].filter(Boolean).join(": ") : "not held"),
    createElement("td", "", lock.holder ? formatAge(lock.holder.since) : ""), createElement("td", "", formatNumber(lock.waiting)))));
}
