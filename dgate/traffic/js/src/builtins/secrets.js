// The `dgate/secrets` module. `secrets.rs` checks the module's permissions and reads the secret.

import native from "dgate:native";

export const get = async (name) => native.secretGet(String(name));
