// SPDX-License-Identifier: Apache-2.0

/** Draws as many of the last candles as fit. A candle has `open`, `high`, `low`, `close` and `volume`. */
export function drawChart(canvas, allCandles) {
  const { clientWidth: width, clientHeight: height } = canvas;
  Object.assign(canvas, { width: width * devicePixelRatio, height: height * devicePixelRatio });
  const pen = canvas.getContext("2d");
  const style = getComputedStyle(canvas);
  const paint = (color, alpha = 1) =>
    Object.assign(pen, { fillStyle: style.getPropertyValue(`--${color}`), globalAlpha: alpha });
  pen.scale(devicePixelRatio, devicePixelRatio);
  Object.assign(pen, { font: `11px ${style.fontFamily}`, textBaseline: "middle" });

  const [axis, pitch] = [width - 56, 9];
  const candles = allCandles.slice(-Math.floor(axis / pitch - 1));
  const high = Math.max(...candles.map((each) => each.high)) + 0.05;
  const low = Math.min(...candles.map((each) => each.low)) - 0.05;
  const largest = Math.max(...candles.map((each) => each.volume));
  const y = (price) => Math.round(height * (0.05 + (0.75 * (high - price)) / (high - low)));
  const colorOf = ({ open, close }) => (close < open ? "sell" : "buy");

  const step = 0.05 * Math.ceil((high - low) / 0.4);
  for (let price = Math.ceil(low / step) * step; price <= high; price += step) {
    paint("line", 0.7).fillRect(0, y(price), axis, 1);
    paint("muted").fillText(price.toFixed(2), axis + 8, y(price));
  }
  candles.forEach((candle, index) => {
    const x = axis - pitch * (candles.length - index);
    const [top, bottom] = [y(Math.max(candle.open, candle.close)), y(Math.min(candle.open, candle.close))];
    paint(colorOf(candle), 0.3).fillRect(x, height, 7, (-0.15 * height * candle.volume) / largest);
    paint(colorOf(candle)).fillRect(x + 3, y(candle.high), 1, y(candle.low) - y(candle.high));
    pen.fillRect(x, top, 7, bottom - top + 1);
  });
  const last = candles.at(-1);
  paint(colorOf(last), 0.4).fillRect(0, y(last.close), axis, 1);
  paint(colorOf(last)).fillRect(axis + 2, y(last.close) - 9, 50, 18);
  paint("page").fillText(last.close.toFixed(2), axis + 8, y(last.close) + 1);
}
