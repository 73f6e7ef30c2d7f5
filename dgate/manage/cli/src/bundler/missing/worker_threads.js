// The implemented members of the stub for Node's `worker_threads`, which always reports the main thread.

Object.assign(members, { isMainThread: true, parentPort: null, threadId: 0, workerData: null });
Object.assign(members, { BroadcastChannel: globalThis.BroadcastChannel });
Object.assign(members, { MessageChannel: globalThis.MessageChannel, MessagePort: globalThis.MessagePort });
