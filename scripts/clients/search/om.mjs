// redis-om for Node, against the port in the first argument.
import { deepStrictEqual as same } from "node:assert";
import process from "node:process";
import { createClient } from "redis";
import { Repository, Schema } from "redis-om";

const client = await createClient({ socket: { host: "127.0.0.1", port: Number(process.argv[2]) } }).connect();
await client.flushAll();
for (const dataStructure of ["HASH", "JSON"]) {
  const fields = {
    name: { type: "string", sortable: true }, about: { type: "text" }, year: { type: "number", sortable: true }, sold: { type: "boolean" },
    genres: { type: "string[]" }, place: { type: "point" }, added: { type: "date" },
  };
  const albums = new Repository(new Schema(`album${dataStructure}`, fields, { dataStructure }), client);
  await albums.dropIndex();
  await albums.createIndex();
  await albums.createIndex();
  const album = (name, about, year, genres, latitude) => ({ name, about, year, sold: year > 2000, genres, place: { longitude: 8, latitude }, added: new Date(year, 0) });
  await albums.save("a", album("First, & last", "the running foxes", 1999, ["folk", "hip hop"], 50));
  await albums.save("b", album("Second", "a fox runs home", 2005, ["folk"], 51));
  await albums.save("c", album("Third", "quiet whales", 2011, ["jazz"], 20));
  const years = async (search) => (await search.sortAscending("year").return.all()).map((it) => it.year);
  same(await years(albums.search().where("name").eq("First, & last")), [1999]);
  same(await years(albums.search().where("name").not.eq("Second").and("year").gte(2000)), [2011]);
  same(await years(albums.search().where("about").match("fox running")), [1999, 2005]);
  same(await years(albums.search().where("about").matchExact("fox runs")), [2005]);
  same(await years(albums.search().where("about").match("whalez", { fuzzyMatching: true })), [2011]);
  same(await years(albums.search().where("genres").contains("hip hop").or("sold").false()), [1999]);
  same(await years(albums.search().where("place").inRadius((it) => it.origin(8, 50.4).radius(100).kilometers)), [1999, 2005]);
  same(await years(albums.search().where("added").after(new Date(2006, 0))), [2011]);
  same(await albums.search().return.maxId("year"), "c");
  await albums.remove("c");
  same(await albums.search().return.count(), 2);
  await albums.dropIndex();
}
await client.quit();
