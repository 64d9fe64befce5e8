// Where everything is on the map: numbers in, numbers out. Who calls others is left of them, so that most lines go one way.

// inner is the gutter between the columns of one group, and aisle the height of a gap through which lines cross them.
const roomy = { w: 136, h: 36, gap: 8, pad: 12, head: 30, rows: 12, gutter: 44, inner: 48, aisle: 22, innerGap: 20 };
const compact = { ...roomy, w: 112, pad: 8, gutter: 30, inner: 36, innerGap: 16, rows: 14 };
const dense = { dense: true, w: 112, h: 19, gap: 3, pad: 7, head: 22, rows: 24, gutter: 40, inner: 36, aisle: 16, innerGap: 3 };

// maxLayers is the maximum number of columns into which a group's items are sorted by who calls whom.
const maxLayers = 6;

// maxGutter and maxGap limit the space between columns and between the items of a column, in a large window.
const maxGutter = 220, maxGap = 56;

// itemWidth returns the width of a group's items. Outside namespaces, it grows with the names, because a truncated
// domain or IP identifies nothing.
function itemWidth({ name, items }, size) {
  const isNamespace = !name.includes(" "), characterWidth = 8, padding = 44, maxWidth = 280;
  if (isNamespace || size.dense) return size.w;
  const needed = padding + characterWidth * Math.max(...items.map((item) => item.name.length));
  return Math.max(size.w, Math.min(needed, maxWidth));
}

// ranks says of each group how many others are before it. Who has no line to another group is behind all.
export function ranks(groups, lines) {
  const next = new Map(groups.map((g) => [g, new Set()])), callerCount = new Map(groups.map((g) => [g, 0]));
  for (const [from, to] of lines) {
    if (from === to || next.get(from).has(to)) continue;
    next.get(from).add(to);
    callerCount.set(to, callerCount.get(to) + 1);
  }
  // A topological sort. It enters a cycle at the group that calls the most and is called the least.
  const order = [], remaining = new Set([...groups].sort());
  const score = (g) => (callerCount.get(g) ? next.get(g).size - callerCount.get(g) : Infinity);
  while (remaining.size) {
    const first = [...remaining].reduce((best, g) => (score(g) > score(best) ? g : best));
    remaining.delete(first);
    order.push(first);
    for (const to of next.get(first)) callerCount.set(to, callerCount.get(to) - 1);
  }
  const place = new Map(order.map((g, i) => [g, i])), rank = new Map(), joined = new Set();
  for (const g of order) {
    const mine = rank.get(g) || 0;
    rank.set(g, mine);
    for (const to of next.get(g)) {
      joined.add(g).add(to);
      if (place.get(to) > place.get(g)) rank.set(to, Math.max(rank.get(to) || 0, mine + 1));
    }
  }
  const last = Math.max(0, ...rank.values()) + 1;
  for (const g of groups) if (!joined.has(g)) rank.set(g, last);
  return rank;
}

// arrange puts groups, each with its items, into an area. It becomes higher where that is too small, never wider.
export function arrange(groups, rank, lines, width, height) {
  const sorted = [...groups].sort((a, b) => rank.get(a.name) - rank.get(b.name) || (a.name < b.name ? -1 : 1));
  for (let layers = maxLayers; layers > 0; layers--) {
    for (const size of [roomy, compact]) {
      const packed = pack(sorted, rank, { ...size, layers }, width);
      if (packed.width > width || packed.height > height || (!packed.apart && layers > 1)) continue;
      return placeNearPeers(stretch(packed, width, height), lines, width, height);
    }
  }
  return place(pack(sorted, rank, { ...dense, layers: 1 }, width), width, height);
}

// stretch spreads the spare width evenly over all gutters, and the spare height of each column over its gaps.
function stretch({ columns, size, width: used, ...rest }, width, height) {
  const innerCount = (box) => box.stacks.length - 1;
  const gutters = columns.reduce((n, c) => n + 1 + Math.max(...c.boxes.map(innerCount)), 1);
  const extra = Math.floor(Math.min((width - used) / gutters, maxGutter - size.inner));
  for (const column of columns) {
    const gaps = column.boxes.reduce((n, box) => n + box.rows - 1, 0), spare = Math.floor((height - size.gutter - column.h) / Math.max(1, gaps));
    for (const box of column.boxes) {
      const more = Math.min(spare, maxGap - box.gap);
      box.gap += more;
      box.h += more * (box.rows - 1);
      column.h += more * (box.rows - 1);
      box.w += extra * innerCount(box);
    }
    column.w = Math.max(...column.boxes.map((box) => box.w));
  }
  const wider = { ...size, inner: size.inner + extra };
  return { ...rest, columns, size: wider, width: columns.reduce((sum, c) => sum + c.w, 0) + size.gutter * (columns.length + 1) };
}

// placeNearPeers sorts each column of items by the mean height of their peers, which avoids most crossings of lines.
function placeNearPeers(packed, lines, width, height) {
  const peers = new Map();
  for (const [from, to] of lines.flatMap((line) => [line, line.toReversed()])) peers.set(from, (peers.get(from) || new Set()).add(to));
  const stacks = packed.columns.flatMap((c) => c.boxes).flatMap((box) => box.stacks);
  for (const items of [...stacks, ...stacks.toReversed(), ...stacks]) {
    const placed = place(packed, width, height).items;
    const meanHeight = ({ key }) => {
      const others = [...(peers.get(key) || [])].map((peer) => placed.get(peer)).filter((box) => box && box.x !== placed.get(key).x);
      return others.length ? others.reduce((sum, box) => sum + box.y, 0) / others.length : placed.get(key).y;
    };
    items.sort((a, b) => meanHeight(a) - meanHeight(b));
  }
  return place(packed, width, height);
}

// stack splits a group's items into columns: by their layer, and further if a column would be too high.
function stack(items, size, width) {
  const byLayer = Array.from({ length: size.layers }, (_, i) => items.filter((item) => Math.min(item.layer, size.layers - 1) === i));
  const fitting = Math.max(1, Math.floor((width - 2 * size.gutter - 2 * size.pad + size.inner) / (size.w + size.inner)));
  return byLayer.flatMap((layer) => {
    const columns = Math.min(fitting, Math.ceil(layer.length / size.rows)), rows = Math.ceil(layer.length / columns);
    return Array.from({ length: columns }, (_, i) => layer.slice(i * rows, (i + 1) * rows)).filter((column) => column.length);
  });
}

// pack fills columns to the least height at which they fit beside each other.
function pack(groups, rank, size, width) {
  const boxes = groups.map((g) => {
    const itemW = itemWidth(g, size);
    const stacks = stack(g.items, { ...size, w: itemW }, width), rows = Math.max(...stacks.map((s) => s.length));
    const [gap, foot] = stacks.length > 1 ? [size.innerGap, size.aisle] : [size.gap, size.pad];
    return {
      name: g.name, stacks, gap, rows, itemW, rank: rank.get(g.name), w: stacks.length * (itemW + size.inner) - size.inner + 2 * size.pad,
      h: size.head + rows * (size.h + gap) - gap + foot,
    };
  });
  const tallest = Math.max(0, ...boxes.map((b) => b.h));
  for (const apart of [true, false]) {
    // Each rank begins a column, where there is room for that.
    for (let most = tallest; !apart || most <= Math.max(tallest * 2, 480); most += 24) {
      const columns = fill(boxes, most, size.gutter / 2, apart);
      const w = columns.reduce((sum, c) => sum + c.w, 0) + size.gutter * (columns.length + 1);
      if (w <= width || (!apart && columns.length <= 1)) return { columns, size, apart, width: w, height: Math.max(0, ...columns.map((c) => c.h)) + size.gutter };
    }
  }
}

function fill(boxes, most, between, apart) {
  const columns = [];
  let column, rank;
  for (const box of boxes) {
    if (!column || column.h + between + box.h > most || (apart && box.rank !== rank)) {
      columns.push((column = { boxes: [], w: 0, h: -between }));
      rank = box.rank;
    }
    column.boxes.push(box);
    column.w = Math.max(column.w, box.w);
    column.h += between + box.h;
  }
  return columns;
}

// place returns the boxes of groups and items, and the columns that route.js needs to lead lines around them.
function place({ columns, size, width: used, height: needed }, width, height) {
  const gutter = Math.min(size.gutter + Math.max(0, width - used) / (columns.length + 1), maxGutter);
  const total = columns.reduce((sum, c) => sum + c.w, 0) + gutter * (columns.length - 1);
  const out = {
    groups: [], items: new Map(), columns: [], gutter: Math.min(gutter, size.inner), dense: !!size.dense,
    width: Math.max(width, used), height: Math.max(height, needed),
  };
  let x = (out.width - total) / 2;
  for (const [outer, { boxes, w, h }] of columns.entries()) {
    const column = { left: x, right: x + w, top: 0, bottom: out.height, boxes: [] };
    let y = needed > height ? size.gutter / 2 : (out.height - h) / 2;
    for (const box of boxes) {
      const group = { name: box.name, x: x + (w - box.w) / 2, y, w: box.w, h: box.h, portHeight: size.head, outer, columns: [column], inner: 0 };
      out.groups.push(group);
      column.boxes.push(group);
      placeItems(out.items, box, group, { ...size, w: box.itemW });
      y += box.h + size.gutter / 2;
    }
    out.columns.push(column);
    x += w + gutter;
  }
  return out;
}

// placeItems adds the boxes of one group's items to placed. The group's first and last columns extend to the map's gutters.
function placeItems(placed, { stacks, gap, rows }, group, size) {
  const columns = [], top = group.y + size.head;
  for (const [inner, items] of stacks.entries()) {
    const x = group.x + size.pad + inner * (size.w + size.inner), y = top + ((rows - items.length) * (size.h + gap)) / 2;
    const boxes = items.map((_, i) => ({ x, y: y + i * (size.h + gap), w: size.w, h: size.h, portHeight: size.h, outer: group.outer, columns, inner }));
    items.forEach((item, i) => placed.set(item.key, boxes[i]));
    columns.push({ left: x, right: x + size.w, top, bottom: group.y + group.h, boxes });
  }
  columns[0].left = group.columns[0].left;
  columns.at(-1).right = group.columns[0].right;
}

// nearest is the item in a direction, for the arrow keys.
export function nearest(items, from, dx, dy) {
  const a = items.get(from);
  let best, least = Infinity;
  for (const [key, b] of items) {
    const x = b.x - a.x, y = b.y - a.y, ahead = x * dx + y * dy, aside = Math.abs(x * dy) + Math.abs(y * dx);
    if (key !== from && ahead > 0 && ahead + 3 * aside < least) [best, least] = [key, ahead + 3 * aside];
  }
  return best;
}
