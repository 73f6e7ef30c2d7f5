// The implemented members of the stub for Node's `inspector`, which never listens.

Object.assign(members, { url: () => undefined, close() {} });
