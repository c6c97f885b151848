// Calls the console's server.

/** Dispatched on `window` when the server no longer accepts the session. */
export const SESSION_ENDED = "ottla-session-ended";

/**
 * @param {string} operation
 * @param {object} request
 * @param {AbortSignal} [signal]
 */
async function post(operation, request, signal) {
  const headers = { "content-type": "application/json" };
  const options = { method: "POST", headers, body: JSON.stringify(request), signal };
  const response = await fetch(`api/${operation}`, options).catch((error) => {
    throw signal?.aborted ? error : new Error("The console's server does not respond.");
  });
  if (response.ok) return response;
  if (response.status === 401 && !operation.startsWith("session.")) {
    dispatchEvent(new Event(SESSION_ENDED));
  }
  const body = await response.json().catch(() => ({}));
  throw new Error(body.error ?? `HTTP status ${response.status}`);
}

/**
 * @param {string} operation
 * @param {object} [request]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>} The caller declares the type of the response.
 */
export async function call(operation, request = {}, signal) {
  return (await post(operation, request, signal)).json();
}

/**
 * Yields the lines of a streamed response, in the batches in which they arrive.
 * @param {string} operation
 * @param {object} request
 * @param {AbortSignal} signal Aborting it cancels the operation on the server.
 * @returns {AsyncGenerator<any[]>}
 */
export async function* stream(operation, request, signal) {
  const { body } = await post(operation, request, signal);
  if (!body) return;
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let partial = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = chunk.value.split("\n");
    lines[0] = partial + lines[0];
    partial = lines.pop() ?? "";
    yield lines.map((line) => JSON.parse(line));
  }
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}
