// The terminal frame. terminal.py describes the messages.

import { socketUrl } from "./session.js";
import { FitAddon } from "./vendor/addon-fit.mjs";
import { Terminal } from "./vendor/xterm.mjs";

const MAX_MESSAGE_BYTES = 32 * 1024;

const style = getComputedStyle(document.body);
const terminal = new Terminal({
  cursorBlink: true,
  fontFamily: style.fontFamily,
  fontSize: 13,
  scrollback: 5000,
  theme: { background: style.backgroundColor, foreground: style.color },
});
const fit = new FitAddon();
terminal.loadAddon(fit);
terminal.open(document.getElementById("screen"));

let socket;

function send(data) {
  if (socket.readyState === WebSocket.OPEN) socket.send(data);
}

function sendSize() {
  send(JSON.stringify({ size: [terminal.cols, terminal.rows] }));
}

function connect() {
  let reason = "the connection to the dashboard was lost";
  socket = new WebSocket(socketUrl(`${location.pathname}/socket`));
  socket.binaryType = "arraybuffer";
  socket.onopen = sendSize;
  socket.onmessage = ({ data }) => {
    if (typeof data === "string") reason = data.replace(/\p{Cc}/gu, " ");
    else terminal.write(new Uint8Array(data), () => send(JSON.stringify({ ack: true })));
  };
  socket.onclose = () => terminal.write(`\r\n\x1b[0;33m[${reason}; press Enter for a new shell]\x1b[0m\r\n`);
}

terminal.onData((text) => {
  if (socket.readyState === WebSocket.CLOSED && text === "\r") return connect();
  const bytes = new TextEncoder().encode(text);
  for (let at = 0; at < bytes.length; at += MAX_MESSAGE_BYTES) send(bytes.subarray(at, at + MAX_MESSAGE_BYTES));
});

// The terminal takes Tab, so keyboard users need another way out.
terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));

fit.fit();
connect();
terminal.onResize(sendSize);
addEventListener("resize", () => fit.fit());
terminal.focus();
