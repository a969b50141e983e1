/* Signing in, polling the overview, and switching between the sections. */
const REFRESH_MS = 2000;
let token = "", signedIn = false, paused = false, timer = 0, lastRequest = 0;
const authorization = () => token ? {Authorization: `Bearer ${String.fromCharCode(...new TextEncoder().encode(token))}`} : {};

/* The URL fragment holds the state of the page. Browsers never send it to a server. */
const currentPlace = () => new URLSearchParams(location.hash.slice(1));

/* `huton ui` prints a URL with the token. Keep that token out of the address bar and the history. */
function takeTokenFromUrl() {
  if (!currentPlace().has("token")) return false;
  token = currentPlace().get("token");
  history.replaceState(null, "", location.pathname);
  return true;
}

function showSection() {
  const section = ["data", "tasks"].find(name => currentPlace().has(name)) ?? "all";
  byId("tabs").hidden = !signedIn;
  for (const [name, tab] of Object.entries({all: "status-tab", data: "data-tab", tasks: "tasks-tab"})) {
    byId(name).hidden = !signedIn || name !== section;
    if (name === section) byId(tab).setAttribute("aria-current", "page");
    else byId(tab).removeAttribute("aria-current");
  }
  const followed = signedIn && !document.hidden && section;
  runsRequest?.abort();
  if (followed === "tasks") followRuns();
  if (followed === "data") followData();
  else stopFollowingData();
}

function askForToken() {
  update("refused", token && "Wrong token.");
  token = "";
  update("headline", "This node requires a token.");
  signedIn = false;
  clearData();
  clearRuns();
  showSection();
  byId("token").value = "";
  byId("token").focus();
}

async function refresh() {
  clearTimeout(timer);
  const request = ++lastRequest;
  try {
    const response = await fetch("v1/overview", {headers: authorization(), cache: "no-store", signal: AbortSignal.timeout(5000)});
    const overview = await response.json();
    if (request !== lastRequest) return;
    const refused = response.status === 401;
    byId("login").hidden = !refused;
    byId("pause").hidden = refused;
    if (refused) return askForToken();
    if (response.ok) drawStatus(overview);
    else setHeadline("bad", `The status request failed: ${overview.message}.`);
    if (response.ok && !signedIn) {
      signedIn = true;
      showSection();
    }
  } catch (error) {
    if (request !== lastRequest) return;
    setHeadline("bad", "This node is not responding. The data below is stale.");
    update("advice", drawAdvice(true, "The process has exited or hangs, or the network is down.",
      "Restart the node. Meanwhile, use the status page of another member."));
  }
  if (!paused && !document.hidden) timer = setTimeout(refresh, REFRESH_MS);
}

byId("login").addEventListener("submit", event => {
  event.preventDefault();
  token = byId("token").value.trim();
  if (token) refresh();
});
byId("pause").addEventListener("click", () => {
  paused = !paused;
  update("pause", paused ? "Resume" : "Pause");
  if (paused) clearTimeout(timer);
  else refresh();
  showSection();
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && !paused && byId("login").hidden) refresh();
  showSection();
});
window.addEventListener("hashchange", () => takeTokenFromUrl() ? refresh() : showSection());
takeTokenFromUrl();
refresh();
