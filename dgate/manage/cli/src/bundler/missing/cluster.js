// The implemented members of the stub for Node's `cluster`, which always reports the primary process.

Object.assign(members, {
  isPrimary: true,
  isMaster: true,
  isWorker: false,
  worker: undefined,
  workers: {},
  settings: {},
});
