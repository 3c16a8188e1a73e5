// SPDX-License-Identifier: Apache-2.0
#include "replay/export/tables.hpp"

#include <doctest/doctest.h>
#include <sqlite3.h>

#include <filesystem>
#include <fstream>

#include "base/testing/results.hpp"
#include "base/text.hpp"
#include "journal/testing/memory_disk.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "replay/export/table_writers.hpp"
#include "replay/testing/journal_directory.hpp"
#include "runtime/testing/purse.hpp"

namespace lockstep::tables_test {

using namespace testing;

enum class Side : std::uint8_t { buy, sell };
struct Level {
  Side side = Side::buy;
  std::uint8_t tier = 0;
  friend auto operator<=>(const Level&, const Level&) = default;
};
struct Quote {
  Fixed<2> price;
  Vector<std::uint64_t> sizes;
};
struct Branching {
  Vector<Branching> children;
};

struct Market {
  static constexpr auto name = "test.Market";
  using Accepts = lockstep::Accepts<Do>;

  std::int64_t actor = -7;
  String title;
  Optional<Quote> best;
  Map<Level, Quote> levels;
  Pool<bool> flags;
  Branching tree;
  StringKey partner;

  void on(const Do&, Context&) {
    title = "caf\xff";
    levels[{Side::sell, 1}].price = Fixed<2>::of_units(INT64_MAX);
    levels[{Side::sell, 2}].price = Fixed<2>::of_units(-5);
    levels[{Side::buy, 1}].price = Fixed<2>::of_units(950);
    for (const std::uint64_t size : {UINT64_MAX, std::uint64_t{3}}) levels[{Side::buy, 1}].sizes.push_back(size);
    flags.insert(true);
    partner = StringKey::of("BRK.B");
    tree.children.emplace_back();
  }
};

/// Keeps the rows as text: "TABLE COLUMN=VALUE ...".
struct RowTexts final : TableSink {
  Result<std::vector<bool>> begin(std::span<const ExportedTable> all) override {
    tables = all;
    return std::vector(all.size(), true);
  }
  Result<void> add(std::size_t table, std::span<const TableCell> row) override {
    std::string& text = rows.emplace_back(tables[table].name);
    for (auto column = tables[table].columns.begin(); const TableCell& cell : row)
      text += " " + column++->name + "=" + (cell.kind == TableCell::Kind::null ? "NULL" : cell.text);
    return {};
  }
  Result<void> finish() override { return {}; }

  std::span<const ExportedTable> tables;
  std::vector<std::string> rows;
};

/// Counts the rows that another sink receives.
struct RowCounter final : TableSink {
  explicit RowCounter(TableSink& counted) : sink(counted) {}
  Result<std::vector<bool>> begin(std::span<const ExportedTable> all) override { return sink.begin(all); }
  std::vector<KeyFilter> key_filters(std::size_t table) const override { return sink.key_filters(table); }
  bool is_descending() const override { return sink.is_descending(); }
  bool has_enough_rows() override { return sink.has_enough_rows(); }
  Result<void> add(std::size_t table, std::span<const TableCell> row) override {
    ++rows;
    return sink.add(table, row);
  }
  Result<void> finish() override { return sink.finish(); }

  TableSink& sink;
  int rows = 0;
};

struct Catalog {
  static constexpr auto name = "test.Catalog";
  using Accepts = lockstep::Accepts<Do>;

  HashMap<String, std::uint32_t> names;
  Map<String, std::uint32_t> codes;
  Map<Fixed<2>, std::uint32_t> prices;
  Map<bool, std::uint32_t> truths;

  void on(const Do&, Context&) {
    for (std::uint32_t i = 0; i != 100; ++i) {
      names[fmt::format("it's \"{}\"", i)] = i;
      codes[std::to_string(i)] = i;
      prices[Fixed<2>::of_units(10 * i)] = i;
      truths[i % 2 == 0] = i;
    }
  }
};

struct ExportedMarket {
  ExportedMarket() : ExportedMarket(application<Market>(), {ref<Market>(9).address()}) {}
  ExportedMarket(const Application& actors, const std::vector<Address>& addresses) : program(actors) {
    MemoryJournal journal(Genesis({.shards = 2, .checkpoint_interval = 1}, program.digest()), program.schema_id(), 0);
    MessageBuilder builder(256);
    for (const Address& actor : addresses) journal.add({actor, message_id<Do>}, builder.encode<Do>(0U, 0U, 0U, ""), 0);
    journal.seal(0);
    REQUIRE(write_data_directory(disk, "data", program, journal));
  }
  Result<void> export_to(TableSink& sink) {
    const auto directory = must(DataDirectory::open(disk, "data"));
    const auto source = must(open_state({disk, &program}, directory, directory.last()));
    LOCKSTEP_TRY(export_state(*source, sink));
    return sink.finish();
  }
  Result<std::string> query(const std::string& text) {
    RowTexts result;
    const auto sink = make_table_query(text, result);
    RowCounter counter(*sink);
    LOCKSTEP_TRY(export_to(counter));
    loaded_rows = counter.rows;
    return join(result.rows, "; ", [](const std::string& row) { return row.substr(row.rfind('=') + 1); });
  }

  const Application& program;
  MemoryDisk disk;
  int loaded_rows = 0;  ///< By the last query.
};

TEST_CASE_FIXTURE(ExportedMarket, "each container is a table whose rows name their parents") {
  RowTexts all;
  REQUIRE(export_to(all));
  CHECK(join(all.rows, "\n") ==
        "Market_levels_sizes actor=9 levels_key_side=buy levels_key_tier=1 position=0 value=18446744073709551615\n"
        "Market_levels_sizes actor=9 levels_key_side=buy levels_key_tier=1 position=1 value=3\n"
        "Market_levels actor=9 key_side=buy key_tier=1 price=9.50\n"
        "Market_levels actor=9 key_side=sell key_tier=1 price=92233720368547758.07\n"
        "Market_levels actor=9 key_side=sell key_tier=2 price=-0.05\n"
        "Market_flags actor=9 slot=0 generation=1 value=true\n"
        "Market_tree_children actor=9 position=0 value={\"children\": []}\n"
        "Market actor=9 actor_=-7 title=caf\xff has_best=false best_price=NULL partner=BRK.B");
}

TEST_CASE_FIXTURE(ExportedMarket, "a query keeps integers and decimals exact") {
  CHECK(query("select decimal_sum(price) from market_levels") == "92233720368547767.52");
  CHECK(query("select price from Market_levels order by price") == "-0.05; 9.50; 92233720368547758.07");
  CHECK(query("select price from Market_levels where price between 9.5 and 10") == "9.50");
  CHECK(query("select value from Market_levels_sizes order by value desc") == "18446744073709551615; 3");
  CHECK(query("select decimal_sum(value) from Market_levels_sizes") == "18446744073709551618");
  CHECK(query("select typeof(title) from Market") == "blob");
  CHECK(query("select count(*) from Market join Market_levels using (actor)") == "3");
  check_error(query("select decimal_sum(key_side) from Market_levels"), ErrorCode::usage, "not a decimal");
}

TEST_CASE_FIXTURE(ExportedMarket, "every part of a query computes with exact numbers") {
  const std::pair<const char*, const char*> cases[] = {
      {"count(*) from L where price > 0.00005", "2"},
      {"count(*) from L where price = 92233720368547758.06 or price = '9.5' or price < -5e-2", "1"},
      {"count(*) from L where price in (9.5, '-0.050') and price is not distinct from price + 0", "2"},
      {"count(*) from L where price not between -1 and 10 and not price * 0", "1"},
      {"key_side from L group by 1 having sum(price) > 10 and max(price) > 10 and decimal_sum(price) > 10", "sell"},
      {"key_side from L group by key_side order by sum(price) desc, 1 limit 1 offset 0", "sell"},
      {"avg(price) from L where price < 10", "4.725"},
      {"sum(price) over (order by price rows 1 preceding) from L", "-0.05; 9.45; 92233720368547767.57"},
      {"lag(price, 1, 0.0) over w from L window w as (order by -price)", "0.0; 92233720368547758.07; 9.50"},
      {"count(*) filter (where price > 1) + (max(price) > 1) from L", "3"},
      {"count(*) from L a join (select 9.5 p union select 9.500) b on a.price = b.p", "1"},
      {"count(*) from L join (select 9.5 price) using (price)", "1"},
      {"\"count(*)\" from (select count(*) from L)", "3"},
      {"x from (select price x from L union select 10 union select count(*) from L) where x < 11 order by x",
       "-0.05; 3; 9.50; 10"},
      {"case price when 9.5 then 'a' else coalesce(null, price > 0) end from L order by price", "0; a; 1"},
      {"(select max(price) from L) > (select 100) and exists (select 1 from L where (price, 1) = (9.5, true))", "1"},
      {"value - 1 from Market_levels_sizes where value = 0xffffffffffffffff", "18446744073709551614"},
      {"count(*) from Market_levels_sizes where value = 18446744073709551614", "0"},
      {"value >> 63 & ~0 from Market_levels_sizes", "1; 0"},
      {"0.1 + 0.2 = 0.3", "1"},
      {"trim('[922337203685477.5807]') ->> 0", "922337203685477.5807"},
      {"max(json_set(json_object('p', price), '$.x', 1) ->> 'p') from L", "92233720368547758.07"},
      {"json_group_array(json_array(value)) from Market_levels_sizes", "[[18446744073709551615],[3]]"},
      {"count(*) from Market_levels_sizes where value in (select value from json_each('[18446744073709551615]'))", "1"},
      {"total(key_tier) / count(*) > 1 and round(7) / 2 = 3.5 from L", "1"},
      {"floor(-10 / 3.0) || ceil(max(price)) || printf(' %.2f %s', 10 / 3.0, 1) from L",
       "-4.092233720368547759 3.33 1"},
      {"max(value -> 'n') from json_each('[{\"n\": 9}, {\"n\": 80}]')", "80"},
      {"price from L where (price, 1) < (10, 0) and key_side > 'a' order by (1)", "-0.05; 9.50"},
      {"7 / 2 || ''", "3"},
      {"cast(7 as real) / 2 + 7.5 % 2 + mod(0.3, 0.1)", "5.0"},
      {"1 / 0", "NULL"},
      {"1 -- + 2\n + 4 /* + 8 */ + 16 -- it's the end", "21"},
      {"'--' || '/*' /* it's not closed", "--/*"},
      {"cast(price as text) from L order by price", "-0.05; 9.50; 92233720368547758.07"},
      {"typeof(cast(price as varchar(9))) || typeof(cast(price as blob)) from L limit 1", "textblob"},
      {"cast('92233720368547758.07' as decimal(20, 2)) - max(price) from L", "0.00"},
      {"count(*) from L where price notnull and price not null and 1 / 0 isnull", "3"},
      {"\"price\" from (select L.\"price\" from L) where \"price\" < 0", "-0.05"},
      {"printf('%s and %d', 123456789012345678, 123456789012345678)", "123456789012345678 and 123456789012345678"},
      {"round(abs(price), 1) from L order by cast(price as integer)", "0.1; 9.5; 92233720368547758.1"},
      {"group_concat(price) || length(max(price)) from L where price like '%.5_' or price < 0", "9.50,-0.054"},
      {"sum(value) from json_each('[1, 2.5]') where key >= 0", "3.5"},
      {"sum(i) from (with recursive n(i) as (values (1) union all select i + 1 from n where i < 10) select * from n)",
       "55"},
  };
  for (const auto& [text, rows] : cases) {
    CAPTURE(std::string(text));
    CHECK(must(query(fmt::format("with L as (select * from Market_levels) select {}", text))) == rows);
  }
  const std::pair<const char*, const char*> refusals[] = {
      {"* from Market_levels where key_side > 100", "'buy' is not a decimal"},
      {"* from Market_levels where price || '' = 9.5", "compares the number 9.5 with the text"},
      {"* from Market_levels where key_side > (select avg(price) from Market_levels)", "'buy' is not a decimal"},
      {"printf('%d', 10000000000000000000)", "too many digits"},
      {"1e300 * 1e300 * 1e300 * 1e300", "a number has more than"},
      {"* from json_each('[5]') natural join (select 5 value)", "NATURAL"},
      {"printf('%.2f', price) from Market_levels", "too many digits"},
      {"sum(price) over (order by price range 1 preceding) from Market_levels", "RANGE"},
      {"price from Market_levels order by price collate nocase", "COLLATE"},
  };
  for (const auto& [text, error] : refusals)
    check_error(query(fmt::format("select {}", text)), ErrorCode::usage, error);
}

ExportedMarket markets_and_catalog() {
  return {application<Market, Catalog>(),
          {ref<Market>(8).address(), ref<Market>(9).address(), ref<Catalog>(1).address()}};
}

TEST_CASE("a query loads only the rows whose keys it names") {
  ExportedMarket state = markets_and_catalog();
  const std::tuple<const char*, const char*, int> cases[] = {
      {"actor from Market where actor = 8", "8", 1},
      {"price from Market_levels where actor = 9 and key_side = 'sell' and 2 = key_tier", "-0.05", 1},
      {"count(*) from Market_levels where key_tier = 1", "4", 4},
      {"count(*) from Market_levels where key_side = 'sell' and key_tier = 300", "0", 0},
      {"value from Market_levels_sizes where levels_key_side = 'buy' and levels_key_tier = 1 and position = 1", "3; 3",
       2},
      {"count(*) from Market_flags where slot = 1", "0", 0},
      {R"(value from Catalog_names where key = 'it''s "7"')", "7", 1},
      {"value from Catalog_codes where key = '7'", "7", 1},
      {"value from Catalog_prices where key = 1.5", "15", 1},
      {"value from Catalog_prices where key = 2.000", "20", 1},
      {"value from Catalog_truths where key = 1", "98", 2},
      {"a.value + b.value from Catalog_prices a, Catalog_prices b where a.key = 1 and b.key = 2", "30", 2},
      {"count(*) from Catalog_prices a, Catalog_prices b where a.key = 1 and b.key = 1.0", "1", 1},
      {"count(*) from Catalog_prices a, Catalog_prices b where a.key = 1", "100", 100},
      {"count(*) from Catalog_prices where key = 1 or value = 3", "2", 100},
      {"count(*) from Catalog_prices where not key = 1", "99", 100},
      {"count(*) from Catalog_prices a left join Catalog_truths b on a.key = 1", "101", 102},
      {"n from (select key, row_number() over (order by key) n from Catalog_prices) where key = 1", "11", 100},
      {"rowid from Catalog_prices where key = 1", "11", 100},
  };
  for (const auto& [text, rows, loaded] : cases) {
    CAPTURE(std::string(text));
    CHECK(must(state.query(fmt::format("select {}", text))) == rows);
    CHECK(state.loaded_rows == loaded);
  }
  check_error(state.query("select * from Catalog_codes where key = 7"), ErrorCode::usage, "compares the number 7");
}

TEST_CASE("lists, ranges, joins and limits save rows without changing a result") {
  std::vector<Address> actors{ref<Catalog>(1).address()};
  for (std::uint64_t key = 1; key <= 20; ++key) actors.push_back(ref<Market>(key).address());
  ExportedMarket state(application<Market, Catalog>(), actors);
  const std::pair<const char*, int> cases[] = {
      {"actor from Market where actor in (10, 9.0, 77)", 2},
      {"actor from Market where actor in (9, 5 + 5)", 20},
      {"actor from Market where actor not in (9, 10)", 20},
      {"actor from Market where actor between 9 and 11", 3},
      {"actor from Market where actor not between 9 and 11", 20},
      {"actor from Market where actor > -30 and 2.5 >= actor", 2},
      {"actor from Market where actor = 1 or (actor > 8 and actor < 11) or 19 < actor", 4},
      {"price from Market_levels where (actor = 1 and key_tier = 2) or (actor = 2 and key_tier = 2)", 2},
      {"price from Market_levels where actor = 3 and (key_tier = 2 or price = 9.5)", 3},
      {"actor from Market where actor < 3 or actor_ < 3", 20},
      {"actor from Market where (actor < 3) = 0", 20},
      {"actor from (select actor_ actor from Market) where actor < 0", 20},
      {"actor from (select actor from Market limit 5) where actor > 3", 20},
      {"value from Catalog_prices where key > 0.95 and key <= 1.2", 3},
      {"value from Catalog_codes where key >= '1' and key < '2'", 11},
      {"value market from Catalog_codes where key in ('7', 'x')", 1},
      {"price from Market join Market_levels using (actor) where actor = 3", 4},
      {"price from Market m left join Market_levels l using (actor) where m.actor < 3", 8},
      {"price from Market m, Market_levels l where m.actor = l.actor and l.actor = 3", 4},
      {"price from Market m left join Market_levels l on l.actor = m.actor where m.actor = 3", 4},
      {"price from Market m left join Market_levels l on l.actor = m.actor and m.actor < 2", 23},
      {"actor from Market limit 3", 3},
      {"actor from Market limit 0", 0},
      {"actor from Market m order by m.actor limit 2 offset 9;", 11},
      {"actor from Market order by actor desc limit 1, 2", 3},
      {"actor from Market where actor % 3 = 0 limit 2", 8},
      {"price from Market_levels order by actor, price limit 4", 6},
      {"-actor actor from Market order by actor limit 1", 20},
      {"actor from Market order by actor % 7 limit 1", 20},
      {"max(actor) from Market limit 1", 20},
      {"count(*) over () from Market limit 1", 20},
      {"b.actor from Market a, Market b limit 4", 20},
  };
  for (const auto& [text, loaded] : cases) {
    CAPTURE(std::string(text));
    // A query that mentions a rowid gets all rows.
    const std::string expected = must(state.query(fmt::format("select /* rowid */ {}", text)));
    CHECK(state.loaded_rows >= 20);
    CHECK(must(state.query(fmt::format("select {}", text))) == expected);
    CHECK(state.loaded_rows == loaded);
  }
}

struct Diary {
  static constexpr auto name = "test.Diary";
  using Accepts = lockstep::Accepts<Do>;

  Map<Time, Duration> meetings;
  Optional<std::chrono::sys_days> holiday;

  void on(const Do&, Context&) {
    using namespace std::chrono_literals;
    const Time noon = *parse_time("2026-01-07T12:00:00Z");
    meetings[noon] = 10min;
    meetings[noon + 500ms] = 9s;
    meetings[noon + 1h] = -2h;
    holiday = std::chrono::sys_days(3000y / 1 / 1);
  }
};

TEST_CASE("a query shows times and durations as text, and compares them by value") {
  ExportedMarket state(application<Diary>(), {ref<Diary>(1).address()});
  const std::pair<const char*, const char*> cases[] = {
      {"holiday from Diary", "3000-01-01T00:00:00Z"},
      {"value from Diary_meetings order by value", "-PT2H; PT9S; PT10M"},
      {"key from Diary_meetings where value = 'PT600S'", "2026-01-07T12:00:00.000000000Z"},
      {"value from Diary_meetings where key = '2026-01-07T14:00:00+01:00'", "-PT2H"},
      {"count(*) from Diary_meetings where key > '2026-01-07T12:00:00Z'", "2"},
      {"count(*) from Diary_meetings where value < 'PT24H'", "3"},
      {"'P1W' <> 'P7D' and 'P1D' between 'P0' and 'P9'", "1"},
      {"count(*) from Diary_meetings where key > datetime('2026-01-07', '+750 minutes')", "1"},
      {"max(value) from Diary_meetings where value > 'PT5S'", "PT10M"},
  };
  for (const auto& [text, rows] : cases) CHECK(must(state.query(fmt::format("select {}", text))) == rows);
  check_error(state.query("select * from Diary_meetings where value < 'P1D'"), ErrorCode::usage, "write it in hours");
}

TEST_CASE("a subquery finds a row by its key through an index") {
  ExportedMarket state = markets_and_catalog();
  const std::string indexes = "select (select group_concat(sql) from sqlite_schema where type = 'index') ";
  const auto with = [](const char* table, const char* key) {
    return fmt::format("from Catalog_prices a where exists (select 1 from {} b where b.actor = a.actor and b.key = {})",
                       table, key);
  };
  CHECK(must(state.query("select count(*) " + with("Catalog_prices", "a.value"))) == "10");
  CHECK(
      must(state.query(indexes + with("Catalog_prices", "a.value"))).contains(R"("Catalog_prices" ("key", "actor"))"));
  CHECK(must(state.query(indexes + "from Catalog_prices a join Catalog_prices b on b.key = a.value limit 1")) ==
        "NULL");
  check_error(state.query("select count(*) " + with("Catalog_codes", "a.value")), ErrorCode::usage, "with the text");
}

TEST_CASE_FIXTURE(ExportedMarket, "a query can only read") {
  for (const char* text :
       {"", "delete from Market", "select 1; drop table Market", "attach 'x' as y", "vacuum into 'x'"})
    check_error(query(text), ErrorCode::usage, "only reads");
  check_error(query("select * from Orders"), ErrorCode::usage, "the tables are Market, ");
}

struct Gauge {
  static constexpr auto name = "test.Gauge";
  using Accepts = lockstep::Accepts<Do>;

  double level = 0;
  String label;

  void on(const Do&, Context&) {
    level = 0.1;
    label = "\f\r\f12i000";  // A query stores its numbers in this form.
  }
};

TEST_CASE("a query does not mistake text for one of its own numbers") {
  ExportedMarket state(application<Gauge>(), {ref<Gauge>(1).address()});
  CHECK(must(state.query("select hex(label) from Gauge")) == "0C0D0C313269303030");
  CHECK(must(state.query("select count(*) from Gauge where label = 12")) == "0");
}

TEST_CASE("an exported SQLite file holds a double as a real number") {
  ExportedMarket state(application<Gauge>(), {ref<Gauge>(1).address()});
  const ScratchDirectory scratch;
  const std::string path = scratch.file("state.db");
  REQUIRE(state.export_to(*must(make_table_writer({TableFormat::sqlite, path}))));
  sqlite3* database = nullptr;
  sqlite3_stmt* row = nullptr;
  REQUIRE(sqlite3_open(path.c_str(), &database) == SQLITE_OK);
  REQUIRE(sqlite3_prepare_v2(database, "select level from Gauge", -1, &row, nullptr) == SQLITE_OK);
  REQUIRE(sqlite3_step(row) == SQLITE_ROW);
  CHECK(sqlite3_column_type(row, 0) == SQLITE_FLOAT);
  CHECK(sqlite3_column_double(row, 0) == 0.1);
  sqlite3_finalize(row);
  sqlite3_close(database);
}

TEST_CASE_FIXTURE(ExportedMarket, "a JSON export writes text that is not UTF-8 in hexadecimal") {
  const ScratchDirectory scratch;
  const std::string path = scratch.file("state.jsonl");
  REQUIRE(export_to(*must(make_table_writer({TableFormat::jsonl, path, {"Market"}}))));
  std::ifstream file(path);
  std::string line;
  std::getline(file, line);
  CHECK(line.contains(R"({"hex": "636166ff"})"));
}

TEST_CASE_FIXTURE(ExportedMarket, "an export that fails leaves no file, and never replaces one") {
  const ScratchDirectory scratch;
  const std::string path = scratch.file("state.jsonl");
  check_error(export_to(*must(make_table_writer({TableFormat::jsonl, path, {"Orders"}}))), ErrorCode::usage,
              "there is no table Orders; the tables are: Market, ");
  CHECK(std::filesystem::is_empty(scratch.path()));
  check_error(export_to(*must(make_table_writer({TableFormat::csv}))), ErrorCode::usage, "holds one table");

  const auto writer = must(make_table_writer({TableFormat::jsonl, path}));
  std::ofstream(path) << "mine";
  CHECK_FALSE(export_to(*writer));
  CHECK(std::filesystem::file_size(path) == 4);
}

}  // namespace lockstep::tables_test
