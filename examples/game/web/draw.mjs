// SPDX-License-Identifier: Apache-2.0
// Draws a game.Frame. The units, ids and sizes are those of world.hpp. Effects follow the tick, so they freeze with it.
const [width, height, ballId, blastRadius, turn] = [48, 22, 6, 4, 2 * Math.PI];
const teamColours = ["#3fe0ff", "#ff5fa2"];
const outline = new Path2D("M16 20 20 16V12H23V5.5L20 5 14 0H-14L-20 5-23 5.5V12H-20V16L-16 20Z");
const canvas = document.getElementById("arena");
const pen = canvas.getContext("2d");
const backdrop = document.createElement("canvas");
let [sparks, trail, previous] = [[], [], undefined];

function paint(path, fillStyle, strokeStyle, lineWidth = 0.08) {
  const shape = new Path2D(path);
  if (fillStyle) Object.assign(pen, { fillStyle }).fill(shape);
  if (strokeStyle) Object.assign(pen, { strokeStyle, lineWidth }).stroke(shape);
}

function circle(x, y, radius, part = 1) {
  const path = new Path2D();
  path.arc(x, y, radius, turn / 4, turn / 4 + part * turn);
  return path;
}

function withColours(gradient, colours) {
  colours.forEach((colour, index) => gradient.addColorStop(index / (colours.length - 1), colour));
  return gradient;
}
const linear = (line, ...colours) => withColours(pen.createLinearGradient(...line), colours);
const radial = (x, y, radius, ...colours) => withColours(pen.createRadialGradient(x, y, 0, x, y, radius), colours);
const glow = (x, y, radius, colour) =>
  paint(circle(x, y, radius), radial(x, y, radius, `${colour}90`, `${colour}28`, `${colour}00`));
const noise = (seed) => Math.abs(Math.sin(seed * 12.9898) * 43758.5453) % 1;

function at({ x = 0, y = 0, angle = 0 }, drawThere) {
  pen.save();
  pen.translate(x, y);
  pen.rotate(angle);
  drawThere();
  pen.restore();
}

function drawArena() {
  paint(outline, linear([0, 20, 0, 0], "#0b0d29", "#1a164a", "#3f2068", "#8c3a72"));
  at({}, () => {
    pen.clip(outline);
    for (let star = 0; star < 140; ++star)
      paint(circle(46 * noise(star) - 23, 20 - 13 * noise(star + 0.3), 0.06 * noise(star + 0.6)), "#ffffffa0");
    glow(0, 5, 16, "#c04a8c");
    paint(circle(0, 7, 7), linear([0, 14, 0, 1], "#ff5fa260", "#8b4bff20"));
    for (const [layer, colour] of ["#35205f", "#231749", "#151032"].entries()) {
      const peak = (_, i) =>
        `${2 * i - 24} ${(3 - layer) * (0.7 + Math.abs(i - 12) / 9 + 0.8 * noise(i + 40 * layer))}`;
      paint(`M-24 0 ${Array.from({ length: 25 }, peak).join(" ")} 24 0`, colour);
    }
    for (const colour of teamColours) {
      pen.scale(-1, 1);
      glow(22, 8.5, 9, colour);
      for (let i = 0; i < 14; ++i) paint(`M20 ${5 + i / 2}h3M${20 + i / 2} 5v7`, null, `${colour}50`, 0.03);
      paint("M20 5V12", null, colour);
    }
  });
  const neon = linear([-22, 0, 22, 0], teamColours[0], "#8b7bff", teamColours[1]);
  for (const lineWidth of [0.9, 0.7, 0.5, 0.3, 0.12]) {
    pen.globalAlpha = (0.12 / lineWidth) ** 2;
    paint(outline, null, neon, lineWidth);
  }
}

function drawCrate(id) {
  const wood = (lightness) => `hsl(${28 + 10 * noise(id)} 85% ${lightness + 8 * noise(id + 0.5)}%)`;
  paint("M-.34-.34h.68v.68h-.68Z", wood(32), wood(60), 0.1);
  paint("M-.3-.3 .3 .3M-.3 .3 .3-.3", null, wood(50));
}

function drawBall(ball) {
  trail.forEach(({ x, y }, index) => paint(circle(x, y, index / trail.length), "#ffffff14"));
  glow(ball.x, ball.y, 2.6, "#ffffff");
  paint(circle(ball.x, ball.y, 1), radial(ball.x - 0.3, ball.y + 0.4, 1.5, "#ffffff", "#f0edff", "#a79fdc"));
  for (let patch = 0; patch < 5; ++patch)
    at({ ...ball, angle: ball.angle + (patch * turn) / 5 }, () =>
      paint("M0 0 .1 .31 .33 0ZM.33 0H.68L.88 .22 .95 0 .88-.22 .68 0", "#352a70", "#352a70", 0.04),
    );
}

function drawPod({ seat, x, y, charge }, name) {
  const [colour, thrust, wave] = [teamColours[seat % 2], Math.min(1, Math.hypot(x, y)), 4 * charge];
  if (wave < 1) {
    const radius = blastRadius * (1 - 0.6 * (1 - wave) ** 3);
    pen.globalAlpha = 1 - wave;
    paint(circle(0, 0, radius), radial(0, 0, radius, `${colour}00`, `${colour}10`, `${colour}a0`), "white");
    pen.globalAlpha = 1;
  }
  glow(0, 0, 3, colour);
  const flame = linear([0.8, 0, 3.6, 0], "white", colour, `${colour}00`);
  at({ angle: Math.atan2(-y, -x) }, () => paint(`M.5 .65Q${6.5 * thrust} 0 .5-.65`, flame));
  paint(circle(0, 0, 1), radial(-0.3, 0.5, 1.9, "white", colour, colour, "#231749"));
  paint(circle(0, 0, 1.22, charge), null, charge < 1 ? `${colour}90` : "white", 0.07);
  at({ x: x / 5, y: y / 5 }, () => {
    paint("M-.32 0h.64", null, "#0b0d29", 0.72);
    paint("M-.25-.08v.16M.25-.08v.16", null, "white", 0.17);
  });
  pen.scale(0.04, -0.04);
  Object.assign(pen, { font: "bold 14px system-ui", textAlign: "center", fillStyle: "white" }).fillText(name, 0, -42);
}

function emit(count, { x, y }, team, maxSpeed, born) {
  for (let i = 0; i < count; ++i)
    sparks.push({ x, y, team, born, angle: turn * Math.random(), speed: maxSpeed * Math.random() });
}

function drawSparks(tick) {
  sparks = sparks.filter(({ born }) => born <= tick && tick < born + 30);
  for (const spark of sparks) {
    const life = 1 - (tick - spark.born) / 30;
    at(spark, () => paint(circle(spark.speed * (1 - life ** 3), 0, 0.15 * life), teamColours[spark.team]));
  }
}

/** Shows the empty arena, which is drawn once for each size of the window. */
function clear() {
  const scale = Math.ceil(devicePixelRatio * Math.min(canvas.clientWidth / width, canvas.clientHeight / height)) || 1;
  if (canvas.width !== scale * width) {
    for (const each of [canvas, backdrop]) Object.assign(each, { width: scale * width, height: scale * height });
    pen.setTransform(scale, 0, 0, -scale, canvas.width / 2, canvas.height - scale);
    pen.lineCap = pen.lineJoin = "round";
    drawArena();
    backdrop.getContext("2d").drawImage(canvas, 0, 0);
  }
  at({}, () => {
    pen.resetTransform();
    Object.assign(pen, { globalCompositeOperation: "copy" }).drawImage(backdrop, 0, 0);
  });
}

export function draw(frame, nameOf) {
  const body = (id) => frame.bodies.find((each) => each.id === id);
  if (previous && Math.floor(frame.tick) !== Math.floor(previous.tick)) {
    trail = frame.phase === previous.phase ? [...trail.slice(-9), body(ballId)] : [];
    for (const { seat, x, y } of frame.players) emit(x || y ? 2 : 0, body(seat), seat % 2, 1.2, frame.tick);
    if (frame.score[frame.scorer] > previous.score[frame.scorer]) emit(250, body(ballId), frame.scorer, 20, frame.tick);
  }
  previous = frame;
  clear();
  pen.save();
  pen.clip(outline);
  for (const crate of frame.bodies.filter(({ id }) => id > ballId)) at(crate, () => drawCrate(crate.id));
  drawSparks(frame.tick);
  drawBall(body(ballId));
  for (const player of frame.players) at({ ...body(player.seat), angle: 0 }, () => drawPod(player, nameOf(player)));
  pen.restore();
}
