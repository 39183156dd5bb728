// Calls the API of the node that served this page. Credentials are stored only in this tab.

const KEPT_AS = "ringfort-authorization";
const PATIENCE_MS = 20_000;

/** A failed request. `status` is 0 if the node did not respond. */
export class Refused extends Error {
  /**
   * @param {number} status
   * @param {string} reason
   */
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

/**
 * @param {string} user
 * @param {string} password
 */
export function logIn(user, password) {
  const bytes = new TextEncoder().encode(`${user}:${password}`);
  sessionStorage.setItem(KEPT_AS, `Basic ${btoa(String.fromCharCode(...bytes))}`);
}

export function logOut() {
  sessionStorage.removeItem(KEPT_AS);
}

export function isLoggedIn() {
  return sessionStorage.getItem(KEPT_AS) !== null;
}

/**
 * @param {string} path
 * @param {object} [order] makes it a POST
 * @param {string} [method]
 * @returns {Promise<any>}
 */
export async function ask(path, order, method = order ? "POST" : "GET") {
  /** @type {Record<string, string>} */
  const headers = { "x-ringfort-page": "1" };
  const authorization = sessionStorage.getItem(KEPT_AS);
  if (authorization) headers.authorization = authorization;
  if (order) headers["content-type"] = "application/json";
  const request = {
    method,
    headers,
    body: order && JSON.stringify(order),
    signal: AbortSignal.timeout(PATIENCE_MS),
  };
  let response;
  try {
    response = await fetch(path, request);
  } catch {
    throw new Refused(0, "This node is not responding.");
  }
  if (response.status === 204) return { message: "Done." };
  const answer = await response.json().catch(() => null);
  if (!response.ok || answer === null) {
    throw new Refused(response.status, answer?.reason ?? `This node returned HTTP status ${response.status}.`);
  }
  return answer;
}
