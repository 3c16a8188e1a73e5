// SPDX-License-Identifier: Apache-2.0
// The keyboard, and a drag of the mouse or a finger that acts as a joystick.
const fullThrustPixels = 40;
const keys = new Set();
let [drag, blast] = [undefined, false];

addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches("select")) return;
  if (/^(Arrow|Space)/.test(event.code)) event.preventDefault();
  keys.add(event.code);
  blast ||= event.code === "Space";
});
addEventListener("keyup", (event) => keys.delete(event.code));
addEventListener("blur", () => keys.clear());

const arena = document.getElementById("arena");
arena.onpointerdown = (event) => {
  arena.setPointerCapture(event.pointerId);
  drag ??= { from: event, to: event };
};
arena.onpointermove = (event) => {
  if (event.pointerId === drag?.from.pointerId) drag.to = event;
};
arena.onlostpointercapture = (event) => {
  if (event.pointerId === drag?.from.pointerId) drag = undefined;
};
document.getElementById("blast").onpointerdown = () => (blast = true);

function thrust() {
  const held = (...codes) => Number(codes.some((code) => keys.has(code)));
  if (!drag)
    return {
      x: held("ArrowRight", "KeyD") - held("ArrowLeft", "KeyA"),
      y: held("ArrowUp", "KeyW") - held("ArrowDown", "KeyS"),
    };
  const [x, y] = [drag.to.x - drag.from.x, drag.from.y - drag.to.y];
  const length = Math.max(Math.hypot(x, y), fullThrustPixels);
  return { x: x / length, y: y / length };
}

/** Returns the fields of a game.Steer. Reports each blast once. */
export function takeControls() {
  const controls = { ...thrust(), blast };
  blast = false;
  return controls;
}
