// The `node:stream/promises` module: promise versions of `finished` and `pipeline`.
import { whenFinished as finished } from "dgate:node/stream/finished";
import { whenPiped as pipeline } from "dgate:node/stream/pipeline";

export { finished, pipeline };
export default { finished, pipeline };
