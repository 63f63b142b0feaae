// The session key, which every request for data needs in addition to the cookie. auth.py explains why.

const given = new URLSearchParams(location.hash.slice(1)).get("key");
if (given) {
  localStorage.setItem("key", given);
  history.replaceState(null, "", location.pathname + location.search);
}

/** Return the WebSocket URL for a path, with the key. */
export function socketUrl(path) {
  return withKey(`${location.origin.replace("http", "ws")}${path}`);
}

/** Add the key to a URL. It is read each time, because a login in another tab replaces it. */
export function withKey(url) {
  const keyed = new URL(url, location);
  keyed.searchParams.set("key", localStorage.getItem("key") ?? "");
  return keyed.href;
}

/** Fill the empty page that a navigation gets. If the key is refused, show why, and throw. */
export async function loadPage() {
  const response = await fetch(withKey(location.href));
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  document.title = page.title;
  document.body.replaceWith(page.body);
  if (!document.getElementById("app")) throw new Error(`the page did not load: HTTP ${response.status}`);

  // The browser has already tried to scroll, while the page was empty.
  const position = () => `scroll ${location.pathname}${location.search}`;
  if (performance.getEntriesByType("navigation")[0].type === "navigate") {
    if (location.hash) document.getElementById(location.hash.slice(1))?.scrollIntoView();
  } else {
    scrollTo(0, Number(sessionStorage.getItem(position())));
  }
  addEventListener("pagehide", () => sessionStorage.setItem(position(), scrollY));
}
