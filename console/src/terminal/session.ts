import type { Bytes } from "../api";
import { type Reply, isError, pipeline } from "../redis";

/** What a connection would remember. Each request is a new session on the node, so a transaction is sent as a whole. */
export class Session {
  db = 0;
  /** The commands since `MULTI`. */
  queued: Bytes[][] | null = null;

  get prompt() {
    return `db${this.db}${this.queued ? "(TX)" : ""}>`;
  }

  async run(command: Bytes[]): Promise<Reply> {
    const name = String(command[0]).toUpperCase();
    const { queued } = this;
    if (["WATCH", "READONLY"].includes(name)) return { error: `${name} needs a connection that stays open. Use redis-cli.` };
    if (/^[PS]?SUBSCRIBE$/.test(name)) return { error: "Use the page Pub/sub to subscribe." };
    if (!queued) {
      const [reply] = await pipeline(this.db, [command]);
      if (name === "MULTI" && !isError(reply)) this.queued = [];
      if (name === "SELECT" && !isError(reply)) this.db = Number(command[1]);
      return reply!;
    }
    if (name === "MULTI") return { error: `End the transaction before ${name}, with EXEC or DISCARD.` };
    if (name === "EXEC" || name === "DISCARD") {
      this.queued = null;
      const replies = (await pipeline(this.db, [["MULTI"], ...queued, command])).at(-1)!;
      queued.forEach(([word, db], at) => {
        if (String(word).toUpperCase() === "SELECT" && Array.isArray(replies) && !isError(replies[at])) this.db = Number(db);
      });
      return replies;
    }
    // The node checks the command, and discards the open transaction.
    const [, reply] = await pipeline(this.db, [["MULTI"], command]);
    queued.push(command);
    return reply!;
  }
}
