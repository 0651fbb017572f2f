// The difference between two texts, line by line.

/**
 * The most pairs of lines to compare. Beyond that, everything between the common prefix and suffix counts as replaced.
 */
const PAIRS_MAX = 4_000_000;

/** @typedef {[sign: " " | "-" | "+", line: string]} Line */

/** @type {(sign: Line[0], lines: string[]) => Line[]} */
const signed = (sign, lines) => lines.map((line) => [sign, line]);

/** Computes a diff from the longest common subsequence. @type {(old: string[], next: string[]) => Line[]} */
function middle(old, next) {
  if (old.length * next.length > PAIRS_MAX) return [...signed("-", old), ...signed("+", next)];
  const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(next.length + 1));
  for (let a = old.length - 1; a >= 0; a--) {
    for (let b = next.length - 1; b >= 0; b--) {
      common[a][b] = old[a] === next[b] ? common[a + 1][b + 1] + 1 : Math.max(common[a + 1][b], common[a][b + 1]);
    }
  }
  /** @type {Line[]} */
  const lines = [];
  let [a, b] = [0, 0];
  while (a < old.length && b < next.length) {
    if (old[a] === next[b]) {
      lines.push([" ", old[a++]]);
      b++;
    } else lines.push(common[a + 1][b] >= common[a][b + 1] ? ["-", old[a++]] : ["+", next[b++]]);
  }
  return [...lines, ...signed("-", old.slice(a)), ...signed("+", next.slice(b))];
}

/** @type {(old: string[], next: string[]) => Line[]} */
export function diff(old, next) {
  let [start, end] = [0, 0];
  const shorter = Math.min(old.length, next.length);
  while (start < shorter && old[start] === next[start]) start++;
  while (start + end < shorter && old.at(-1 - end) === next.at(-1 - end)) end++;
  return [
    ...signed(" ", old.slice(0, start)),
    ...middle(old.slice(start, old.length - end), next.slice(start, next.length - end)),
    ...signed(" ", old.slice(old.length - end)),
  ];
}
