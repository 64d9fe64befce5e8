// Routes the map's lines around its boxes, without moving a box.
//
// The layout consists of columns with empty gutters between them. A line crosses a column only horizontally, through a
// gap between its boxes, and curves only in a gutter, so it cannot touch a box on its way. Namespaces form the columns of
// the map, and workloads form the columns inside a namespace.
//
//   ┌─────┐     ┌─────┐     ┌─────┐
//   │  a  ├─╮   │  b  │   ╭▶│  c  │
//   └─────┘ │   └─────┘   │ └─────┘
//           ╰─────────────╯

/**
 * @typedef {{x: number, y: number, w: number, h: number}} Box
 * @typedef {{left: number, right: number, top: number, bottom: number, boxes: Box[]}} Column
 *   The boxes are sorted from top to bottom. The space beyond left and right is a gutter.
 * @typedef {Box & {portHeight: number, outer: number, columns: Column[], inner: number}} Endpoint
 *   A box in the map's column number outer. A workload is in columns[inner] of its namespace. For a namespace, columns
 *   contains only its column of the map. Lines attach within portHeight of the top, which is a namespace's title.
 * @typedef {{id: string, from: Endpoint, to: Endpoint}} Line
 * @typedef {{path: string, nearSource: [number, number], nearDestination: [number, number]}} Route
 *   An SVG path, and a point on it close to each end.
 * @typedef {{top: number, bottom: number}} Gap
 * @typedef {{start: number, end: number, y: number, direction: number, gap: Gap}} Segment
 *   A horizontal part of a line, from x = start to x = end. direction is 1 for rightward and -1 for leftward.
 */

const minClearance = 5, maxClearance = 16; // distance in pixels between a line and a box that it passes
const lineSpacing = 7; // distance in pixels between parallel lines, if the gap is large enough
const markOffset = 13; // distance in pixels between a box and the point near that end of a route
const stubLength = 6; // length in pixels of the straight part under an arrowhead

/**
 * Routes lines. The result does not depend on their order.
 * @param {{columns: Column[], gutter: number}} layout gutter is the width of the narrowest gutter.
 * @param {Line[]} lines
 * @returns {Map<string, Route>} the routes by line ID
 */
export function routeLines(layout, lines) {
  const gaps = new GapIndex();
  const sorted = lines.toSorted((a, b) => (a.id < b.id ? -1 : 1));
  const segments = sorted.map((line) => findSegments(layout.columns, line, gaps));
  separateSegments(segments);
  return new Map(sorted.map((line, i) => [line.id, toRoute(segments[i], layout.gutter)]));
}

// GapIndex returns the same Gap object to all lines that share a gap or a side of a box.
class GapIndex {
  /** @type {Map<Column, Gap[]>} */
  #columns = new Map();
  /** @type {Map<Box, Gap[]>} */
  #sides = new Map();

  /**
   * Returns the vertical ranges in which a line can cross a column. The layout leaves at least one.
   * @param {Column} column
   * @returns {Gap[]}
   */
  through(column) {
    let gaps = this.#columns.get(column);
    if (!gaps) {
      const tops = [column.top, ...column.boxes.map((box) => box.y + box.h)];
      const bottoms = [...column.boxes.map((box) => box.y), column.bottom];
      gaps = tops.map((top, i) => {
        const clearance = Math.min(Math.max((bottoms[i] - top) / 4, minClearance), maxClearance);
        return { top: top + clearance, bottom: bottoms[i] - clearance };
      });
      gaps = gaps.filter((gap) => gap.top <= gap.bottom);
      this.#columns.set(column, gaps);
    }
    return gaps;
  }

  /**
   * Returns the vertical range in which lines attach to one side of a box.
   * @param {Endpoint} box
   * @param {number} side 1 for the right side, -1 for the left
   * @returns {Gap}
   */
  side(box, side) {
    const sides = this.#sides.get(box) ?? [0, 1].map(() => ({ top: box.y + 4, bottom: box.y + box.portHeight - 4 }));
    this.#sides.set(box, sides);
    return sides[side > 0 ? 1 : 0];
  }
}

/**
 * Returns the columns that a line crosses, in order, with the side on which it leaves its source and the side on which
 * it reaches its destination. A line between two boxes of one column makes a U-turn: on their right if it leads down,
 * and on their left if it leads up.
 * @param {Column[]} mapColumns
 * @param {Line} line
 * @returns {{sourceSide: number, destinationSide: number, crossings: {column: Column, direction: number}[]}}
 */
function findCrossings(mapColumns, { from, to }) {
  /** @type {(columns: Column[], first: number, last: number) => {column: Column, direction: number}[]} */
  const between = (columns, first, last) => (first < last
    ? columns.slice(first + 1, last).map((column) => ({ column, direction: 1 }))
    : columns.slice(last + 1, first).reverse().map((column) => ({ column, direction: -1 })));
  /** @type {(endpoint: Endpoint, side: number) => number} */
  const outside = (endpoint, side) => (side > 0 ? endpoint.columns.length : -1);

  const sameNamespace = from.columns === to.columns;
  const direction = Math.sign(sameNamespace ? to.inner - from.inner : to.outer - from.outer);
  const turnSide = to.y < from.y ? -1 : 1;
  const sourceSide = direction || turnSide, destinationSide = -direction || turnSide;
  const crossings = sameNamespace ? between(from.columns, from.inner, to.inner) : [
    ...between(from.columns, from.inner, outside(from, sourceSide)),
    ...between(mapColumns, from.outer, to.outer),
    ...between(to.columns, outside(to, destinationSide), to.inner),
  ];
  return { sourceSide, destinationSide, crossings };
}

/**
 * Returns the segments of the shortest route: one at each end, and one through a gap of each column in between.
 * @param {Column[]} mapColumns
 * @param {Line} line
 * @param {GapIndex} gaps
 * @returns {Segment[]}
 */
function findSegments(mapColumns, line, gaps) {
  const { sourceSide, destinationSide, crossings } = findCrossings(mapColumns, line);
  const first = segmentFromBox(line.from, sourceSide, gaps), away = segmentFromBox(line.to, destinationSide, gaps);
  const last = { ...away, start: away.end, end: away.start, direction: -away.direction };
  const choices = crossings.map(({ column, direction }, i) => {
    const straightY = first.y + ((last.y - first.y) * (i + 1)) / (crossings.length + 1);
    const [start, end] = direction > 0 ? [column.left, column.right] : [column.right, column.left];
    return gaps.through(column).map((gap) => ({ start, end, direction, gap, y: Math.min(Math.max(straightY, gap.top), gap.bottom) }));
  });
  let shortest = [{ length: 0, tail: first, segments: [first] }]; // one route for each gap of the last column so far
  for (const candidates of [...choices, [last]]) {
    const previous = shortest;
    shortest = candidates.map((tail) => {
      const lengths = previous.map((route) => route.length + Math.hypot(tail.start - route.tail.end, tail.y - route.tail.y));
      const length = Math.min(...lengths);
      return { length, tail, segments: [...previous[lengths.indexOf(length)].segments, tail] };
    });
  }
  return shortest[0].segments;
}

/**
 * Returns the segment from one side of a box to the gutter on that side.
 * @param {Endpoint} box
 * @param {number} side 1 for the right side, -1 for the left
 * @param {GapIndex} gaps
 * @returns {Segment}
 */
function segmentFromBox(box, side, gaps) {
  const { left, right } = box.columns[box.inner], start = side > 0 ? box.x + box.w : box.x;
  const end = side > 0 ? Math.max(right, start + stubLength) : Math.min(left, start - stubLength);
  return { start, end, y: box.y + box.portHeight / 2, direction: side, gap: gaps.side(box, side) };
}

/**
 * Moves apart the segments that share a gap, so that each line can be followed.
 * @param {Segment[][]} routes
 * @returns {void}
 */
function separateSegments(routes) {
  /** @type {Map<Gap, {segment: Segment, neighborY: number}[]>} */
  const byGap = new Map();
  for (const route of routes) {
    route.forEach((segment, i) => {
      const sharing = byGap.get(segment.gap) ?? [];
      sharing.push({ segment, neighborY: ((route[i - 1] ?? route[i + 1]).y + (route[i + 1] ?? route[i - 1]).y) / 2 });
      byGap.set(segment.gap, sharing);
    });
  }
  for (const [gap, sharing] of byGap) {
    // Sorting by where the lines continue avoids most crossings.
    const segments = sharing.sort((a, b) => a.segment.y - b.segment.y || a.neighborY - b.neighborY).map((entry) => entry.segment);
    const spacing = Math.min(lineSpacing, (gap.bottom - gap.top) / Math.max(1, segments.length - 1));
    const shift = (spacing * (segments.length - 1)) / 2;
    let minY = gap.top;
    segments.forEach((segment, i) => {
      const maxY = gap.bottom - spacing * (segments.length - 1 - i);
      segment.y = Math.min(Math.max(segment.y - shift, minY), maxY);
      minY = segment.y + spacing;
    });
  }
}

/**
 * Joins segments with Bézier curves. All control points of a curve are in one gutter, and therefore so is the curve.
 * @param {Segment[]} segments
 * @param {number} gutter
 * @returns {Route}
 */
function toRoute(segments, gutter) {
  const first = segments[0], last = segments[segments.length - 1];
  let path = `M${first.start.toFixed(1)} ${first.y.toFixed(1)}H${first.end.toFixed(1)}`;
  /** @type {[number, number][][]} */
  const curves = segments.slice(1).map((next, i) => {
    const previous = segments[i];
    const turnX = previous.direction === next.direction
      ? (previous.end + next.start) / 2
      : previous.end + previous.direction * Math.min(gutter - 2 * stubLength, 12 + Math.abs(next.y - previous.y) / 4);
    return [[previous.end, previous.y], [turnX, previous.y], [turnX, next.y], [next.start, next.y]];
  });
  curves.forEach((curve, i) => {
    path += `C${curve.slice(1).flat().map((n) => n.toFixed(1)).join(" ")}H${segments[i + 1].end.toFixed(1)}`;
  });
  return { path, nearSource: pointNear(first.start, curves[0]), nearDestination: pointNear(last.end, curves[curves.length - 1].toReversed()) };
}

/**
 * Returns the point about markOffset from a box, on a line that runs horizontally from the box to a curve.
 * @param {number} boxX
 * @param {[number, number][]} curve the control points, starting with the one nearest to the box
 * @returns {[number, number]}
 */
function pointNear(boxX, curve) {
  const [startX, startY] = curve[0];
  /** @type {[number, number]} */
  let point = [boxX + Math.sign(startX - boxX) * markOffset, startY];
  if (Math.abs(startX - boxX) >= markOffset) return point;
  for (let t = 0; t <= 0.5; t += 0.01) {
    const weights = [(1 - t) ** 3, 3 * (1 - t) ** 2 * t, 3 * (1 - t) * t ** 2, t ** 3];
    /** @type {(axis: number) => number} */
    const coordinate = (axis) => curve.reduce((sum, control, i) => sum + weights[i] * control[axis], 0);
    point = [coordinate(0), coordinate(1)];
    if (Math.hypot(point[0] - boxX, point[1] - startY) >= markOffset) break;
  }
  return point;
}
