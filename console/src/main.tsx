// The web console of a Lally node. It uses the public API only.
import { type ComponentChildren, type ComponentType, render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import "./style.css";
import { hasToken, setToken, whenUnauthorized } from "./api";
import { Activity } from "./pages/activity";
import { Data } from "./pages/data";
import { Live } from "./pages/live";
import { Memory } from "./pages/memory";
import { Nodes } from "./pages/nodes";
import { Overview } from "./pages/overview";
import { Partitions } from "./pages/partitions";
import { PubSub } from "./pages/pubsub";
import { Requests } from "./pages/requests";
import { Terminal } from "./pages/terminal";
import { Boundary } from "./parts";
import { type Route, useRoute } from "./route";
import { follow, pause, signedIn, useStatus } from "./status";

const PAGES: [path: string, title: string, ComponentType<{ route: Route }>][] = [
  ["", "Overview", Overview],
  ["data", "Data", Data],
  ["memory", "Memory", Memory],
  ["activity", "Activity", Activity],
  ["commands", "Command line", Terminal],
  ["pubsub", "Pub/sub", PubSub],
  ["live", "Live", Live],
  ["nodes", "Nodes", Nodes],
  ["partitions", "Partitions", Partitions],
  ["requests", "Requests", Requests],
];

/** Loads the page again, so that nothing stays of what the token was allowed to see. */
function signOut() {
  setToken(null);
  location.replace(location.pathname);
}

function App() {
  const route = useRoute();
  const [needsToken, setNeedsToken] = useState(false);
  const [wasRefused, setWasRefused] = useState(false);
  const { cluster, access, problem } = useStatus();
  const [page, title, Page] = PAGES.find(([path]) => path === route.path[0]) ?? PAGES[0]!;
  useEffect(() => {
    whenUnauthorized(() => {
      setWasRefused(hasToken());
      setToken(null);
      // What is on the page stays, so that an edit is not lost.
      pause();
      setNeedsToken(true);
    });
    follow();
  }, []);
  useEffect(() => {
    document.title = `${title} · ${cluster?.node.http_addr ?? "Lally"}`;
  }, [title, cluster?.node.http_addr]);
  const enter = (token: string) => {
    // Other characters cannot be sent in a header.
    if (!/^[\x21-\x7e]+$/.test(token)) return setWasRefused(true);
    setToken(token);
    setNeedsToken(false);
    signedIn();
  };
  const signIn = <SignIn wasRefused={wasRefused} onToken={enter} />;
  if (needsToken && !access) return <main id="main">{signIn}</main>;
  return (
    <>
      <a class="skip" href="#main" onClick={(event) => { event.preventDefault(); document.getElementById("main")?.focus(); }}>Skip to the content</a>
      <header>
        <span class="brand"><img src="/console/icon.svg" alt="" width="24" height="24" />Lally</span>
        <nav aria-label="Pages">
          {PAGES.map(([path, name]) => (
            <a key={path} href={`#/${path}`} aria-current={path === page ? "page" : undefined}>{name}</a>
          ))}
        </nav>
        {access?.needs_token && (
          <span class="account">
            {access.role}
            <button onClick={signOut}>Sign out</button>
          </span>
        )}
      </header>
      {problem && <p class="problem" role="alert">{problem} Trying again …</p>}
      <main id="main" tabIndex={-1}>
        <Boundary key={route.path.join("/")}>
          {!access ? <p>{problem ?? "Asking the node …"}</p> : <Page route={route} />}
        </Boundary>
      </main>
      {needsToken && <Modal>{signIn}</Modal>}
    </>
  );
}

function Modal({ children }: { children: ComponentChildren }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  return <dialog ref={dialog} aria-label="Sign in" onClose={() => dialog.current?.showModal()}>{children}</dialog>;
}

function SignIn({ wasRefused, onToken }: { wasRefused: boolean; onToken: (token: string) => void }) {
  const [token, setToken] = useState("");
  return (
    <div class="sign-in">
      <h1>This node requires a token</h1>
      {wasRefused && <p class="failure" role="alert">The node does not know this token. It may have been revoked.</p>}
      <form onSubmit={(event) => { event.preventDefault(); onToken(token.trim()); }}>
        <label>Token<input type="password" autocomplete="off" required value={token} onInput={(event) => setToken(event.currentTarget.value)} /></label>
        <button class="primary">Continue</button>
      </form>
      <p class="muted">It is kept for this tab only. <code>lally token new</code> creates one.</p>
    </div>
  );
}

render(<Boundary><App /></Boundary>, document.getElementById("app")!);
