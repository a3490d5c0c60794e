// The address of the page, such as `#/data?db=1&key=user:7`. It holds what a link or the back button should restore.
import { useEffect, useState } from "preact/hooks";
import type { Bytes } from "./api";
import { DATABASES } from "./bytes";

export interface Route {
  path: string[];
  db: number;
  query: URLSearchParams;
}

function read(): Route {
  const [path = "", ...rest] = location.hash.replace(/^#\//, "").split("?");
  const query = new URLSearchParams(rest.join("?"));
  return { path: path.split("/"), db: DATABASES.find((db) => db === Number(query.get("db"))) ?? 0, query };
}

export function useRoute(): Route {
  const [route, setRoute] = useState(read);
  useEffect(() => {
    const changed = () => setRoute(read());
    addEventListener("hashchange", changed);
    changed();
    return () => removeEventListener("hashchange", changed);
  }, []);
  return route;
}

/** Bytes that are not text go into a parameter whose name ends in `64`. */
export function link(page: string, parameters: Record<string, Bytes | number | null>): string {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) {
    if (value === null || value === 0) continue;
    if (typeof value === "object") query.set(`${name}64`, value.base64);
    else query.set(name, String(value));
  }
  return `#/${page}?${query}`.replaceAll("%3A", ":");
}

export function parameter({ query }: Route, name: string): Bytes | null {
  const base64 = query.get(`${name}64`);
  return base64 === null ? query.get(name) : { base64 };
}
