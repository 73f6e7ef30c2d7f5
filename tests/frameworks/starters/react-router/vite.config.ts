import { cloudflare } from "@cloudflare/vite-plugin";
import { reactRouter } from "@react-router/dev/vite";

const worker = cloudflare({ viteEnvironment: { name: "ssr" }, inspectorPort: false, remoteBindings: false });

export default { plugins: [worker, reactRouter()] };
