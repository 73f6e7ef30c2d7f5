// The implemented members of the stub for Node's `worker_threads`, which always reports the main thread.

Object.assign(members, { isMainThread: true, parentPort: null, threadId: 0, workerData: null });
Object.assign(members, { BroadcastChannel: globalThis.BroadcastChannel });
Object.assign(members, { MessageChannel: globalThis.MessageChannel, MessagePort: globalThis.MessagePort });
Object.assign(members, { isInternalThread: false, resourceLimits: {}, threadName: "" });

const environmentData = new Map();
members.getEnvironmentData = (key) => environmentData.get(key);
members.setEnvironmentData = (key, value) => void environmentData.set(key, value);

// The marks protect objects from other threads, and there are none.
Object.assign(members, { markAsUncloneable() {}, markAsUntransferable() {}, isMarkedAsUntransferable: () => false });
