// Keeps the table of orders current. The server renders and escapes the rows, and sends all of them on each connect.
const rows = document.querySelector(".orders tbody");
const live = document.getElementById("live");

function show({ event, html }) {
  if (event === "connected") {
    rows.innerHTML = html;
    return;
  }
  const template = document.createElement("template");
  template.innerHTML = html;
  const row = template.content.querySelector("tr[id]");
  if (!row) return;
  row.classList.add("fresh");
  const shown = document.getElementById(row.id);
  if (shown) shown.replaceWith(row);
  else if (event === "placed") rows.prepend(row);
  rows.querySelector(".empty")?.parentElement.remove();
}

function connect() {
  const socket = new WebSocket(`${location.origin.replace(/^http/, "ws")}/orders/live/`);
  socket.onmessage = (message) => {
    show(JSON.parse(message.data));
    live.textContent = "Live.";
    live.className = "on";
  };
  socket.onclose = () => {
    live.textContent = "Reconnecting…";
    live.className = "";
    setTimeout(connect, 1000);
  };
}

connect();
