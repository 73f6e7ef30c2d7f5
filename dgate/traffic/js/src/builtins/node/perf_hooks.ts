// The `node:perf_hooks` module, which re-exports the global `performance`.
import { Performance, performance } from "dgate:web/performance";

export { Performance, performance };
export default { Performance, performance };
