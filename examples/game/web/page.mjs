// SPDX-License-Identifier: Apache-2.0
// The page of `./dev demo game`. It has no physics: it sends controls to the members, and shows their frames.
// Its web server only signs it in, and reports and kills members.
import { Client } from "./client/index.js";
import { takeControls } from "./controls.mjs";
import { draw } from "./draw.mjs";

const [Room, rooms, tickMs] = ["game.Room", 32, 1000 / 30];
const room = new URLSearchParams(location.search).get("room") ?? "1";
const teamNames = ["Blue", "Pink"];
const refusals = { RoomFull: "This room is full", TooManySeats: "Your other tabs have four seats" };

const $ = (id) => document.getElementById(id);
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

function show(id, text, className = $(id).className) {
  if ($(id).textContent !== String(text)) Object.assign($(id), { textContent: text, className });
}

async function post(path) {
  const response = await fetch(path, { method: "POST" });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

// The session holds the seat. It ends when the tab closes, or after its timeout if the tab crashes.

let seat, problem;
const client = new Client((await post("/sign-in")).members, {
  token: async () => (await post("/sign-in")).token,
  sessionTimeoutMs: 10_000,
  onSessionEnd: () => (seat = undefined),
});

// Only one request is open at a time, so stale controls do not pile up during a failover.
async function play() {
  let hasSteered = false; // The first Steer starts the match, so it waits for the player.
  for (let sent = { x: 0, y: 0 }; ;) {
    const pause = sleep(tickMs / 2);
    try {
      if (seat === undefined && hasSteered) sent = {}; // The room may have other controls by now.
      seat ??= (await client.request(Room, room, "game.Join", {})).body.seat;
      const controls = takeControls();
      if (controls.blast || controls.x !== sent.x || controls.y !== sent.y) {
        hasSteered = true;
        await client.request(Room, room, "game.Steer", controls);
      }
      [sent, problem] = [controls, undefined];
    } catch (error) {
      [seat, problem] = [undefined, refusals[error.refusal?.body.reason] ?? error.message];
      await sleep(1000);
    }
    await pause;
  }
}

// The live query. The client moves it to another member if necessary.

let frames = [];
let receivedMs = 0;

async function watch() {
  try {
    for await (const { body } of await client.watch(Room, room, "game.Look", {}, { intervalMs: 20 })) {
      const pauseMs = Math.round(performance.now() - receivedMs);
      const last = frames.at(-1);
      if (body.tick === last?.tick) continue;
      if (last && pauseMs > 200) show("note", `Paused for ${pauseMs} ms at tick ${last.tick}`);
      frames = [...frames.filter((frame) => frame.tick < body.tick).slice(-7), body];
      receivedMs = performance.now();
    }
  } catch (error) {
    console.debug(error); // A room exists only while it has a player.
  }
  setTimeout(watch, 200);
}

// The picture runs about two ticks behind the newest frame, and interpolates between frames.

let [shownTick, shownMs] = [0, 0];

function interpolate(elapsedMs) {
  const newest = frames.at(-1).tick;
  const speed = 1 + (newest - 2 - shownTick) / 10;
  shownTick = Math.max(frames[0].tick, Math.min(newest, shownTick + (speed * elapsedMs) / tickMs));
  const from = frames.findLast((frame) => frame.tick <= shownTick);
  const to = frames.find((frame) => frame.tick > shownTick);
  if (to?.phase !== from.phase) return from; // A new phase may have reset the arena.
  const part = (shownTick - from.tick) / (to.tick - from.tick);
  const blend = (key, fields, targets) => (item) => {
    const target = targets.find((each) => each[key] === item[key]) ?? item;
    return {
      ...item,
      ...Object.fromEntries(fields.map((name) => [name, item[name] + part * (target[name] - item[name])])),
    };
  };
  const bodies = from.bodies.map(blend("id", ["x", "y", "angle"], to.bodies));
  return { ...from, tick: shownTick, bodies, players: from.players.map(blend("seat", ["x", "y"], to.players)) };
}

function bannerOf(frame, isFrozen) {
  if (isStopped) return ["Stopped", "The demo has ended"];
  if (!frame) return ["Joining", problem];
  if (isFrozen) return ["Hold on", "Waiting for a leader"];
  const [team, colour] = [teamNames[frame.scorer], `team${frame.scorer}`];
  if (frame.phase === "Goal") return ["Goal!", `${team} scores`, colour];
  if (frame.phase === "Won") return [`${team} wins`, frame.score.join(" : "), colour];
  if (frame.phase === "Countdown") return [Math.ceil(frame.ticks_left / 15)];
  if (seat === undefined) return ["", problem && `${problem}. You are watching.`];
  if (frame.phase === "Playing") return [""];
  return ["Move to start", `Knock the ball into the ${seat % 2 ? "left" : "right"} goal. Five goals win.`];
}

function render(nowMs) {
  requestAnimationFrame(render);
  const frame = frames.length > 0 && interpolate(nowMs - shownMs);
  shownMs = nowMs;
  const isFrozen = $("arena").classList.toggle("frozen", nowMs - receivedMs > 200);
  const [title, subtitle = "", colour = ""] = bannerOf(frame, isFrozen);
  show("title", title, colour);
  show("subtitle", subtitle);
  if (!frame) return;
  const nameOf = (player) => (player.is_bot ? "Bot" : player.seat === seat ? "You" : `Player ${player.seat + 1}`);
  for (const team of [0, 1]) {
    const players = frame.players.filter((player) => player.seat % 2 === team);
    show(`team${team}`, players.map(nameOf).join(", "));
    show(`score${team}`, frame.score[team]);
  }
  show("tick", Math.floor(frame.tick));
  draw(frame, nameOf);
}

// The members, as the web server sees them.

let isStopped = false;

async function followMembers() {
  const members = await post("/members").catch(() => []);
  isStopped = members.length === 0;
  for (const [index, element] of [...$("members").children].entries()) {
    element.className = members[index]?.role ?? "down";
    element.textContent = `${index + 1} ${element.className}`;
  }
  const roles = members.map((member) => member.role);
  $("kill").disabled = roles.sort().join() !== "follower,follower,leader";
  setTimeout(followMembers, 400);
}

$("kill").onclick = async () => {
  $("kill").disabled = true;
  show("note", await post("/kill-leader").then(({ node }) => `Killed node ${node} with SIGKILL`, String));
};
addEventListener("keydown", (event) => event.code === "KeyK" && !event.ctrlKey && !event.metaKey && $("kill").click());
for (let number = 1; number <= rooms; ++number) $("room").add(new Option(number));
$("room").value = room;
$("room").onchange = () => (location.search = `room=${$("room").value}`);

play();
watch();
followMembers();
requestAnimationFrame(render);
