// Tells a node that hangs from one that is working on a slow request, long before that request times out.

const PROBE_AFTER_MS = 1500;
const PROBE_TIMEOUT_MS = 2500;

/**
 * Returns the result of `work`. While that is overdue, it keeps reporting whether the node passes its liveness check.
 * @type {<T>(work: Promise<T>, report: (isLive: boolean) => void) => Promise<T>}
 */
export async function watchingNode(work, report) {
  let isDone = false;
  const probe = async () => {
    const response = await fetch("livez", { signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) }).catch(() => undefined);
    if (isDone) return;
    report(!!response);
    timer = setTimeout(probe, PROBE_AFTER_MS);
  };
  let timer = setTimeout(probe, PROBE_AFTER_MS);
  try {
    return await work;
  } finally {
    isDone = true;
    clearTimeout(timer);
  }
}
