// Draws the charts. All of them show the same time span, in microseconds: { from, to, label }.
const LEFT = 44, LANE = 16, HEIGHT = 62;

export function element(name, attributes = {}, parent = null) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return parent ? parent.appendChild(made) : made;
}

// The parts that all charts have: vertical lines with times, and a line at the time that is shown.
class Chart {
  constructor(figure, height) {
    this.svg = figure.querySelector("svg");
    this.svg.setAttribute("height", height);
    this.height = height;
    this.grid = element("path", { class: "grid" }, this.svg);
    this.times = [];
  }

  // Must be called first. Returns the function from a time to a position.
  begin(span) {
    this.width = this.svg.clientWidth || 600;
    const x = (t) => LEFT + (t - span.from) / (span.to - span.from) * (this.width - LEFT - 2);
    const seconds = (span.to - span.from) / 1e6;
    const step = [5, 10, 20, 30, 60, 120, 300, 600, 1800, 3600].find((one) => seconds / one <= 8) ?? 7200;
    let grid = "", used = 0;
    for (let t = span.zero + Math.ceil((span.from - span.zero) / 1e6 / step) * step * 1e6; t <= span.to; t += step * 1e6) {
      grid += `M${x(t).toFixed(1)} 0V${this.height - 11}`;
      const text = this.times[used] ??= element("text", { y: this.height - 1, "text-anchor": "middle" }, this.svg);
      text.setAttribute("x", Math.min(this.width - 16, x(t)).toFixed(1));
      text.textContent = `${Math.round((t - span.zero) / 1e6)} s`;
      used += 1;
    }
    for (const text of this.times.splice(used)) text.remove();
    this.grid.setAttribute("d", grid);
    return x;
  }

  // Marks the time `t` with a vertical line. Needs the span of the last drawing.
  mark(span, t) {
    this.cursor ??= element("line", { class: "cursor", y1: 0, y2: this.height - 11 }, this.svg);
    const x = LEFT + (t - span.from) / (span.to - span.from) * (this.width - LEFT - 2);
    this.cursor.setAttribute("x1", x);
    this.cursor.setAttribute("x2", x);
  }
}

const compact = (value) => value >= 1000 ? `${Number((value / 1000).toPrecision(2))}k` : String(Number(value.toPrecision(2)));

// Returns the smallest number of at least `value` that is 1, 2 or 5 times a power of ten.
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].find((one) => one * power >= value) * power;
}

export const duration = (ms) => ms < 1000 ? `${Math.round(ms)} ms` : `${Number((ms / 1000).toFixed(1))} s`;

// One line for each series. `classes`: the CSS class of each. `dashes`: the dash pattern of each. `logarithmic`: for times in
// milliseconds, which may be a thousand times higher during an outage.
export class LineChart extends Chart {
  constructor(figure, classes, dashes = [], logarithmic = false) {
    super(figure, HEIGHT);
    this.logarithmic = logarithmic;
    this.curves = classes.map((name, place) => element("path", { class: `curve ${name}`, "stroke-dasharray": dashes[place] ?? "none" }, this.svg));
    this.top = element("text", { x: LEFT - 4, y: 9, "text-anchor": "end" }, this.svg);
    element("text", { x: LEFT - 4, y: HEIGHT - 11, "text-anchor": "end" }, this.svg).textContent = logarithmic ? "1 ms" : "0";
  }

  // `values`: returns the values of all series in a frame; null if a value is not known.
  draw(span, frames, values) {
    const x = this.begin(span), rows = frames.map(values), bottom = this.height - 12;
    const sorted = rows.flat().filter((value) => value > 0).sort((a, b) => a - b), most = sorted.at(-1) ?? 1;
    // After an outage, thousands of writes may be answered at once. Such a peak is cut off, so that the rest stays readable.
    const usual = 2 * (sorted[Math.floor(sorted.length * 0.95)] ?? 1), cutOff = !this.logarithmic && most > 2 * usual;
    const top = roundUp(Math.max(cutOff ? usual : most, this.logarithmic ? 10 : 1));
    this.top.textContent = this.logarithmic ? duration(top) : cutOff ? `↑${compact(most)}` : compact(top);
    const share = (value) => Math.min(1, this.logarithmic ? Math.log(Math.max(1, value)) / Math.log(top) : value / top);
    this.curves.forEach((curve, series) => {
      let d = "", before = -Infinity;
      rows.forEach((row, place) => {
        const value = row[series], t = frames[place].t;
        if (value === null || value === undefined) return;
        // Short gaps are bridged, because some values are known only every two seconds.
        d += `${t - before > 3e6 ? "M" : "L"}${x(t).toFixed(1)} ${(bottom - share(value) * (bottom - 3)).toFixed(1)}`;
        before = t;
      });
      curve.setAttribute("d", d);
    });
  }
}

// A lane for each node. Bars differ in height and pattern, not only in colour: [offset, height] within the lane.
const BARS = { leader: [1, 13], fresh: [5, 5], stale: [3, 9], election: [4, 7], off: [1, 13], silent: [5, 5] };

// Whether a node has told its role. Of another program, nothing else is known, not even a term.
export const answers = (node) => node.term !== undefined || ["leader", "follower", "serving"].includes(node.state);

function barOf(node) {
  if (node.state === "leader") return "leader";
  if (node.state === "no power") return "off";
  if (!answers(node)) return "silent";
  if (!node.tier) return "fresh"; // another program has no tiers
  if (node.state.endsWith("candidate")) return "election";
  return node.tier === "fresh" ? "fresh" : "stale";
}

export class LaneChart extends Chart {
  constructor(figure, nodes) {
    super(figure, nodes.length * LANE + 12);
    this.nodes = nodes;
    this.bars = Object.fromEntries(Object.keys(BARS).map((name) => [name, element("path", { class: `lane-${name}` }, this.svg)]));
    nodes.forEach((node, row) => { element("text", { x: LEFT - 4, y: row * LANE + 12, "text-anchor": "end" }, this.svg).textContent = node.id; });
  }

  draw(span, frames) {
    const x = this.begin(span), paths = Object.fromEntries(Object.keys(BARS).map((name) => [name, ""]));
    this.nodes.forEach(({ id }, row) => {
      let since = 0;
      frames.forEach((frame, place) => {
        const bar = barOf(frame.nodes[id]), next = frames[place + 1];
        if (next && barOf(next.nodes[id]) === bar && next.t - frame.t < 3e6) return;
        const a = x(frames[since].t), b = x(next && next.t - frame.t < 3e6 ? next.t : frame.t), [offset, height] = BARS[bar];
        paths[bar] += `M${a.toFixed(1)} ${row * LANE + offset}H${b.toFixed(1)}v${height}H${a.toFixed(1)}z`;
        since = place + 1;
      });
    });
    for (const [name, d] of Object.entries(paths)) this.bars[name].setAttribute("d", d);
  }
}
