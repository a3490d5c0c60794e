// The web console of a Lally node. It uses the public API only.
import { type ComponentChildren, render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import "uplot/dist/uPlot.min.css";
import "./style.css";
import { hasToken, setToken, whenUnauthorized } from "./api";
import { Data } from "./pages/data";
import { Live } from "./pages/live";
import { Nodes } from "./pages/nodes";
import { Overview } from "./pages/overview";
import { Partitions } from "./pages/partitions";
import { Requests } from "./pages/requests";
import { Boundary } from "./parts";
import { follow, pause, signedIn, signedOut, useStatus } from "./status";

const PAGES = [
  ["", "Overview"],
  ["data", "Data"],
  ["live", "Live"],
  ["nodes", "Nodes"],
  ["partitions", "Partitions"],
  ["requests", "Requests"],
] as const;

function useRoute(): string[] {
  const read = () => location.hash.replace(/^#\//, "").split("/");
  const [route, setRoute] = useState(read);
  useEffect(() => {
    const changed = () => setRoute(read());
    addEventListener("hashchange", changed);
    return () => removeEventListener("hashchange", changed);
  }, []);
  return route;
}

function App() {
  const [page = "", id] = useRoute();
  const [needsToken, setNeedsToken] = useState(false);
  const [wasRefused, setWasRefused] = useState(false);
  const { cluster, access, problem } = useStatus();
  const title = PAGES.find(([path]) => path === page)?.[1] ?? "Overview";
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
            <button onClick={() => { setToken(null); signedOut(); setWasRefused(false); setNeedsToken(true); }}>Sign out</button>
          </span>
        )}
      </header>
      {problem && <p class="problem" role="alert">{problem} Trying again …</p>}
      <main id="main" tabIndex={-1}>
        <Boundary key={`${page}/${id}`}>
          {!access ? <p>{problem ?? "Asking the node …"}</p> : page === "data" ? <Data /> : page === "live" ? <Live /> : page === "nodes" ? <Nodes id={id} /> : page === "partitions" ? <Partitions /> : page === "requests" ? <Requests /> : <Overview />}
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
