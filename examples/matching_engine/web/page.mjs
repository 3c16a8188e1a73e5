// SPDX-License-Identifier: Apache-2.0
// The trading page of `./dev demo exchange`. See docs/guides/browsers.md.
// The page talks to the members over WebSocket. Its web server only signs it in, and reports and kills members.
import { drawChart } from "./chart.mjs";
import { Client } from "./client/index.js";

const symbol = "ACME";
const [Account, OrderBook] = ["matching.Account", "matching.OrderBook"];
const tradesPerCandle = 5;

const $ = (id) => document.getElementById(id);
const money = (value) => Number(value).toLocaleString("en", { minimumFractionDigits: 2, maximumFractionDigits: 2 });
const count = (value) => Number(value).toLocaleString("en");
const show = (id, textContent, className = "") => Object.assign($(id), { textContent, className });
const cell = (textContent, className = "", tag = "span") =>
  Object.assign(document.createElement(tag), { textContent, className });

function row(className, ...cells) {
  const element = cell("", `row ${className}`, "p");
  element.append(...cells);
  return element;
}

function log(text, className = "", note = "") {
  const time = new Date().toLocaleTimeString("en-GB");
  $("activity").prepend(row("", cell(time, "muted"), cell(text, className), cell(note, "muted")));
  $("activity").children[100]?.remove();
}

async function post(path) {
  const response = await fetch(path, { method: "POST" });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

addEventListener("unhandledrejection", (event) => log(event.reason.message, "warning"));

// The client asks for another token when one expires. It ends its session when the tab closes. If the tab crashes,
// the cluster ends the session after the timeout.
const { members, account } = await post("/sign-in");
const client = new Client(members, { token: async () => (await post("/sign-in")).token, sessionTimeoutMs: 10_000 });

// Requests. The client resends a request to the next leader, and the session makes it run once.

async function send(description, message, fields) {
  const sent = performance.now();
  try {
    const { body, seq } = await client.request(Account, account, message, fields);
    const outcome = body.reports.at(-1);
    const filled = outcome.executed === "0" ? "" : `, ${count(outcome.executed)} filled`;
    log(
      `${description}: ${outcome.event.toLowerCase()}${filled}`,
      "",
      `#${seq} · ${count((performance.now() - sent) | 0)} ms`,
    );
  } catch (error) {
    log(`${description}: ${client.refusalOf(error, Account, message)?.body.reason ?? error.message}`, "warning");
  }
}

// Order IDs follow the clock, so that the tabs of one account do not repeat them.
let lastOrder = 0;
const form = $("ticket");
form.onsubmit = (event) => {
  event.preventDefault();
  lastOrder = Math.max(lastOrder + 1, Date.now());
  const [side, price, quantity] = [
    event.submitter.value,
    form.price.valueAsNumber.toFixed(2),
    form.quantity.valueAsNumber,
  ];
  const order = { symbol, order: lastOrder, side, price, quantity, cancel_on_disconnect: true };
  send(`${side} ${count(quantity)} at ${money(price)}`, "matching.PlaceOrder", order);
};

// Live queries. Each result replaces the previous one.

async function watch(actor, key, message, fields, render) {
  for await (const { body } of await client.watch(actor, key, message, fields)) render(body);
}

let ownPrices = new Set();

function renderBook({ bids, asks }) {
  const sum = (levels) => levels.reduce((total, level) => total + Number(level.quantity), 0);
  const deepest = Math.max(sum(bids), sum(asks));
  const level = ({ price, quantity }, index, levels) => {
    const total = sum(levels.slice(0, index + 1));
    const kind = ownPrices.has(price) ? "level own" : "level";
    const element = row(kind, cell(money(price)), cell(count(quantity)), cell(count(total), "muted"));
    element.style.setProperty("--depth", `${(100 * total) / deepest}%`);
    element.onpointerdown = () => (form.price.value = Number(price).toFixed(2));
    return element;
  };
  $("bids").replaceChildren(...bids.map(level));
  $("asks").replaceChildren(...asks.map(level));
  const isTwoSided = bids.length > 0 && asks.length > 0;
  show("middle", isTwoSided ? money((Number(bids[0].price) + Number(asks[0].price)) / 2) : "–");
  show("spread", isTwoSided ? `spread ${money(asks[0].price - bids[0].price)}` : "");
  if (isTwoSided) form.price.defaultValue ||= Number(bids.at(-1).price).toFixed(2);
}

function renderHoldings({ available, reserved, positions }) {
  const position = positions.find((each) => each.symbol === symbol);
  show("cash", money(available));
  show("cash-reserved", money(reserved));
  show("shares", count(position?.available ?? 0));
  show("shares-reserved", count(position?.reserved ?? 0));
}

function renderOrders({ orders, open }) {
  show("open", orders.length < open ? `${orders.length} of ${count(open)} shown` : "live query");
  ownPrices = new Set(orders.map((each) => each.price));
  const rows = orders.map(({ order, side, price, remaining }) => {
    const cancel = cell("Cancel", "", "button");
    cancel.onclick = () => send(`${side} ${count(remaining)} at ${money(price)}`, "matching.CancelOrder", { order });
    const numbers = [money(price), count(remaining), money(price * remaining)].map((text) => cell(text));
    return row("", cell(side, side), ...numbers, cancel);
  });
  $("orders").replaceChildren(...rows.reverse());
}

// The stream. Each trade arrives once and in order, also across a failover.

const [trades, candles] = [[], []];
const totals = { trades: 0, volume: 0, open: 0, high: 0, low: Infinity };
let frame = 0;

async function followTrades() {
  for await (const item of await client.subscribe(OrderBook, symbol, "feed", { start: "oldest" })) {
    if (item.kind !== "event" || item.type !== "matching.Trade") continue;
    const trade = { ...item.body, price: Number(item.body.price) };
    if (totals.trades++ % tradesPerCandle === 0)
      candles.push({ volume: 0, open: trades[0]?.price, high: 0, low: Infinity });
    for (const period of [totals, candles.at(-1)]) {
      period.open ||= trade.price;
      period.close = trade.price;
      period.high = Math.max(period.high, trade.price);
      period.low = Math.min(period.low, trade.price);
      period.volume += trade.quantity;
    }
    if (trades.unshift(trade) > 50) trades.pop();
    if (candles.length > 200) candles.shift();
    frame ||= requestAnimationFrame(renderTrades);
  }
}

function renderTrades() {
  frame = 0;
  const tape = ({ price, quantity, aggressor }) =>
    row("", cell(money(price), aggressor), cell(count(quantity)), cell(money(price * quantity), "muted"));
  $("trades").replaceChildren(...trades.map(tape));
  const change = 100 * (totals.close / totals.open - 1);
  show("last", money(totals.close), trades[0].aggressor);
  show("change", `${change < 0 ? "" : "+"}${money(change)}%`, change < 0 ? "Sell" : "Buy");
  show("high", money(totals.high));
  show("low", money(totals.low));
  show("volume", count(totals.volume));
  drawChart($("chart"), candles);
}

// The members, as the web server sees them.

let lastLeader;

async function followMembers() {
  const states = await post("/members").catch(() => []);
  const leader = states.find((member) => member.role === "leader")?.node;
  const running = states.filter((member) => member.role !== "down").length;
  const member = ({ node, role, batch }) =>
    row(role, cell(`Node ${node}`, "", "b"), cell(role), cell(batch ? count(batch) : "–"));
  $("members").replaceChildren(...states.map(member));
  $("kill").disabled = !leader || running < members.length;
  const health = leader ? `${running} of ${members.length} members up` : running ? "Electing a leader" : "Stopped";
  show("health", health, $("kill").disabled ? "warning" : "Buy");
  if (leader && lastLeader && leader !== lastLeader) log(`Node ${leader} is the new leader`, "Buy");
  lastLeader = leader ?? lastLeader;
  setTimeout(followMembers, 400);
}

$("kill").onclick = async () => {
  $("kill").disabled = true;
  log(`Killed node ${(await post("/kill-leader")).node} with SIGKILL`, "Sell");
};

show("symbol", symbol);
show("account", account);
for (const button of form.querySelectorAll("button")) button.disabled = false;
watch(OrderBook, symbol, "matching.GetDepth", { levels: 10 }, renderBook);
watch(Account, account, "matching.GetHoldings", {}, renderHoldings);
watch(Account, account, "matching.ListOrders", {}, renderOrders);
followTrades();
followMembers();
