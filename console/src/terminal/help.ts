// Completion and help, from the node's table of commands.

export interface CommandHelp {
  /** In lower case. That of a subcommand has two words. */
  name: string;
  arguments: string;
  summary: string;
  group: string;
  /** Whether the token may run it. */
  allowed: boolean;
}

export interface Completion {
  /** The whole line with this completion. */
  line: string;
  word: string;
  summary?: string;
}

const MAX_COMPLETIONS = 8;

const normal = (line: string) => line.trimStart().replace(/\s+/g, " ").toLowerCase();

export const usageOf = (command: CommandHelp) => `${command.name.toUpperCase()} ${command.arguments}`.trim();

/** The command or subcommand that a line begins with. */
export function commandOf(commands: CommandHelp[], line: string) {
  const typed = `${normal(line)} `;
  return commands.findLast(({ name }) => typed.startsWith(`${name} `));
}

/** The commands, or the keywords of a command, that continue the line. */
export function complete(commands: CommandHelp[], line: string): Completion[] {
  const typed = normal(line);
  if (!typed) return [];
  const named = commands
    .filter(({ name, allowed }) => allowed && name.startsWith(typed) && name.includes(" ") === typed.includes(" "))
    .sort((a, b) => a.name.length - b.name.length)
    .map(({ name, summary }) => ({ line: `${name.toUpperCase()} `, word: name.toUpperCase(), summary }));
  const start = line.slice(0, line.lastIndexOf(" ") + 1);
  const last = line.slice(start.length).toUpperCase();
  const keywords = [...new Set(commandOf(commands, start)?.arguments.match(/\b[A-Z][A-Z_-]+\b/g))]
    .filter((word) => last && word.startsWith(last))
    .map((word) => ({ line: `${start}${word} `, word }));
  return (named.length > 0 ? named : keywords).slice(0, MAX_COMPLETIONS);
}

/** The answer to `HELP`, `HELP command` or `HELP @group`. */
export function help(commands: CommandHelp[], topic: string): string {
  const wanted = normal(topic);
  const found = commands.filter(({ name, group }) => `${name} `.startsWith(`${wanted} `) || `@${group}` === wanted);
  if (found.length > 0) return found.map((command) => `${usageOf(command)}\n  ${command.summary}`).join("\n");
  const groups = [...new Set(commands.map(({ group }) => `@${group}`))].join(" ");
  return `HELP SET explains a command, and HELP @hash a group. CLEAR empties the screen.\nThe groups are: ${groups}`;
}
