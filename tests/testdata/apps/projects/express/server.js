const fs = require("fs");
const app = require("express")();
const redis = require("redis").createClient({ url: process.env.REDIS_URL, disableOfflineQueue: true });
const log = fs.createWriteStream("logs/access.log", { flags: "a" });

redis.on("error", (error) => console.error(error.message)).connect();
process.on("SIGTERM", () => process.exit());

app.use((req, res, next) => log.write(`${req.method} ${req.url}\n`, next));
app.get("/version", (req, res) => res.send("release 1"));
app.get("/notes", (req, res, next) => redis.sMembers("notes").then((notes) => res.json(notes), next));
app.post("/notes/:text", (req, res, next) => redis.sAdd("notes", req.params.text).then(() => res.end(), next));
app.listen(3000);
