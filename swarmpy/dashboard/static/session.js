// The session key, which actions and WebSockets need in addition to the cookie. auth.py explains why.

const given = new URLSearchParams(location.hash.slice(1)).get("key");
if (given) {
  localStorage.setItem("key", given);
  history.replaceState(null, "", location.pathname + location.search);
}

/** Return the WebSocket URL for a path, with the key. */
export function socketUrl(path) {
  return withKey(`${location.origin.replace("http", "ws")}${path}`);
}

/** Add the key to a URL without a query. It is read each time, because a login in another tab replaces it. */
export function withKey(url) {
  return `${url}?${new URLSearchParams({ key: localStorage.getItem("key") ?? "" })}`;
}
