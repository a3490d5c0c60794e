// A line chart over time. Its legend has the values under the pointer, or the latest ones.
import { useState } from "preact/hooks";
import type { Point } from "./api";

/** A line is interrupted where points are further apart. */
const GAP_MS = 30_000;

export type Line = [name: string, valueOf: (point: Point) => number | null];

interface Props {
  title: string;
  /** At least one. */
  points: Point[];
  lines: Line[];
  format: (value: number) => string;
  /** The vertical axis reaches at least this value. */
  atLeast: number;
  isBytes?: boolean;
}

/** A round number that is not less than `value`. */
function ceiling(value: number, isBytes: boolean): number {
  if (isBytes) return 2 ** Math.ceil(Math.log2(value));
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 3, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}

const clock = (ms: number) => new Date(ms).toLocaleTimeString();

export function Chart({ title, points, lines, format, atLeast, isBytes = false }: Props) {
  const [pointer, setPointer] = useState<number | null>(null);
  const last = points.at(-1)!;
  const span = Math.max(last.time_ms - points[0]!.time_ms, 60_000);
  const peak = Math.max(0, ...lines.flatMap(([, valueOf]) => points.map((point) => valueOf(point) ?? 0)));
  const top = ceiling(Math.max(peak, atLeast), isBytes);
  const x = (point: Point) => 100 - (100 * (last.time_ms - point.time_ms)) / span;
  const chosen = (pointer !== null && points.find((point) => x(point) >= pointer)) || last;
  const path = (valueOf: Line[1]) =>
    points.map((point, at) => {
      const [value, before] = [valueOf(point), points[at - 1]];
      if (value === null) return "";
      const place = `${x(point).toFixed(2)} ${(100 - (100 * value) / top).toFixed(1)}`;
      return before && valueOf(before) !== null && point.time_ms - before.time_ms < GAP_MS ? `L${place}` : `M${place}h0`;
    }).join("");
  return (
    <figure class="chart">
      <figcaption>
        <span>{title} {pointer !== null && <span class="muted">{clock(chosen.time_ms)}</span>}</span>
        <span class="legend">
          {lines.map(([name, valueOf], at) => (
            <span key={name}><i class={`series-${at}`} />{name} {valueOf(chosen) === null ? "–" : format(valueOf(chosen)!)}</span>
          ))}
        </span>
      </figcaption>
      <div class="plot" role="img" aria-label={`At most ${format(peak)} since ${clock(points[0]!.time_ms)}`}>
        <div class="values">{[top, top / 2, 0].map((value) => <span>{format(value)}</span>)}</div>
        <svg
          viewBox="0 0 100 100"
          preserveAspectRatio="none"
          onPointerMove={(event) => setPointer((100 * event.offsetX) / event.currentTarget.getBoundingClientRect().width)}
          onPointerLeave={() => setPointer(null)}
        >
          <path class="grid" d={`M0 0H100M0 50H100M0 100H100${pointer === null ? "" : `M${x(chosen)} 0V100`}`} />
          {lines.map(([name, valueOf], at) => <path key={name} class={`series-${at}`} d={path(valueOf)} />)}
        </svg>
        <div class="times">{[span, span / 2, 0].map((ago) => <span>{clock(last.time_ms - ago)}</span>)}</div>
      </div>
    </figure>
  );
}
