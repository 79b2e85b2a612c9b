/** State that all views share. */

/**
 * @typedef {{id:number, name:string, part:string, started:boolean, peers:string, clients:string,
 *   status?:any, missing?:string}} Member
 * @typedef {{scope:string, name:string, key:any, 'range-end':any, type:string}} Permission
 * @typedef {{required:boolean, user:string, administrator:boolean, permissions:Permission[]}} Login
 * @typedef {{code:string, severity:string, group:number, title:string, evidence:string, remedy:string}} Finding
 * @typedef {{condition:string, summary:string, findings:Finding[]}} Diagnosis
 * @typedef {{cluster:string, protocol:string, 'time-ms':number, 'view-of':{id:number, name:string},
 *   members:Member[], keyspaces:{name:string, model:string}[], login:Login, diagnosis:Diagnosis}} Cluster
 */

export const state = {
  /** The latest response of `GET /cluster`. Views open only after the first one. */
  cluster: /** @type {Cluster} */ (/** @type {unknown} */ (null)),
  /** Draws the page again. */
  draw: () => {},
  /** Loads the cluster and the view again now. */
  refresh: () => {},
};

/**
 * Returns the address of a view. Empty parameters are left out, except for the `space` of etcd's keys.
 * @param {string} view @param {Record<string, any>} [parameters]
 */
export function address(view, parameters = {}) {
  const given = Object.entries(parameters).filter(([name, value]) => value || name === 'space');
  return `#${view}${given.length ? '?' : ''}${new URLSearchParams(given)}`.replaceAll('%2F', '/');
}

/** Returns the user's permissions of a type. @param {string} scope @param {'read'|'write'} type */
export function permissions(scope, type) {
  return state.cluster.login.permissions.filter((has) => has.scope === scope && has.type.includes(type));
}

export function isAdministrator() {
  return state.cluster.login.administrator;
}
