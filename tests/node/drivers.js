// The module of `databases.test.js`. It responds to `/NAME?a=1` with the result of `actions.NAME({ a: "1" })`.

import IoRedis from "ioredis";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import postgres3 from "postgres3";
import { createClient } from "redis";

const { CA, MARIADB, OTHER_CA, POSTGRES, REDIS, REDIS_TLS } = process.env;
const ignore = () => {};

const sql = postgres(POSTGRES, { max: 1 });
const sql3 = postgres3(POSTGRES, { max: 1 });
const pool = new pg.Pool({ connectionString: POSTGRES, max: 1 }).on("error", ignore);
const ioredis = new IoRedis(REDIS, { connectionName: "kept", retryStrategy: () => 20 }).on("error", ignore);
const redis = createClient({ url: REDIS, socket: { reconnectStrategy: 20 } }).on("error", ignore);
const redisReady = redis.connect();
const mariadb = mysql.createPool({ uri: MARIADB, connectionLimit: 1 });

/** For each driver: the number of its connection, and a text after a trip through its database. */
const ECHOES = {
  postgres: async (text) => (await sql`select pg_backend_pid(), ${text}::text`.values())[0],
  postgres3: async (text) => (await sql3`select pg_backend_pid(), ${text}::text`.values())[0],
  pg: async (text) => Object.values((await pool.query("select pg_backend_pid(), $1::text", [text])).rows[0]),
  ioredis: (text) => Promise.all([ioredis.client("ID"), ioredis.echo(text)]),
  redis: async (text) => (await redisReady).multi().clientId().echo(text).exec(),
  mysql2: async (text) => Object.values((await mariadb.execute("select connection_id(), ? as text", [text]))[0][0]),
};

const IS_ENCRYPTED = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";

async function withPostgres(driver) {
  const client = driver(POSTGRES, { ssl: "verify-full" });
  const [{ ssl }] = await client.unsafe(IS_ENCRYPTED);
  await client.end();
  return ssl;
}

/** For each driver: whether a new connection with this authority is encrypted. */
const WITH_TLS = {
  postgres: () => withPostgres(postgres),
  postgres3: () => withPostgres(postgres3),
  async pg(ca) {
    const client = new pg.Client({ connectionString: POSTGRES, ssl: { ca } }).on("error", ignore);
    await client.connect();
    const { rows } = await client.query(IS_ENCRYPTED);
    await client.end();
    return rows[0].ssl;
  },
  async ioredis(ca) {
    const client = new IoRedis(REDIS_TLS, { tls: { ca }, retryStrategy: null });
    await new Promise((resolve, reject) => client.on("ready", resolve).on("error", reject));
    return (await client.quit()) === "OK";
  },
  async redis(ca) {
    const client = createClient({ url: REDIS_TLS, socket: { ca, reconnectStrategy: false } }).on("error", ignore);
    await client.connect();
    const answer = await client.ping();
    await client.close();
    return answer === "PONG";
  },
  async mysql2(ca) {
    const client = await mysql.createConnection({ uri: MARIADB, ssl: { ca, verifyIdentity: true } });
    const [[{ Value }]] = await client.query("show status like 'Ssl_version'");
    await client.end();
    return Value.startsWith("TLS");
  },
};

const actions = {
  async echo({ driver, text, times }) {
    const sent = text.repeat(Number(times ?? 1));
    const [connection, received] = await ECHOES[driver](sent);
    return { connection, isSame: received === sent };
  },
  tls: ({ driver, trust }) => WITH_TLS[driver](trust === "other" ? OTHER_CA : CA).catch((error) => error.message),
  async sell({ hangs }) {
    const client = await pool.connect();
    try {
      await client.query("begin");
      const { rows } = await client.query("update stock set teas = teas - 1 returning teas");
      // It runs out of memory sooner than out of the CPU time that a slow machine needs for the drivers.
      for (const kept = []; hangs;) kept.push(new Uint8Array(1 << 24));
      await client.query("commit");
      return rows[0].teas;
    } finally {
      client.release();
    }
  },
};

export async function requestHandler({ url }) {
  return Response.json(await actions[url.pathname.slice(1)](Object.fromEntries(url.searchParams)));
}
