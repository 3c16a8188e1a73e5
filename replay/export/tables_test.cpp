// SPDX-License-Identifier: Apache-2.0
#include "replay/export/tables.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "base/text.hpp"
#include "journal/testing/memory_disk.hpp"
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
  using Schema = OrderBinarySchema;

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

struct ExportedMarket {
  ExportedMarket() {
    MemoryJournal journal(Genesis({.shards = 2, .checkpoint_interval = 1}, program.digest()), program.schema_id(), 0);
    MessageBuilder builder(256);
    journal.add({ref<Market>(9).address(), message_id<Do>}, builder.encode<Do>(0U, 0U, 0U, ""), 0);
    journal.seal(0);
    REQUIRE(write_data_directory(disk, "data", program, journal));
  }
  Result<void> export_to(TableSink& sink) {
    const auto source = must(open_state({disk, &program}, "data", ""));
    LOCKSTEP_TRY(export_state(*source, sink));
    return sink.finish();
  }
  Result<std::string> query(const std::string& text) {
    RowTexts result;
    LOCKSTEP_TRY(export_to(*make_table_query(text, result)));
    return join(result.rows, "; ", [](const std::string& row) { return row.substr(row.find('=') + 1); });
  }

  const Application& program = application<Market>();
  MemoryDisk disk;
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

TEST_CASE_FIXTURE(ExportedMarket, "a query can only read") {
  for (const char* text :
       {"", "delete from Market", "select 1; drop table Market", "attach 'x' as y", "vacuum into 'x'"})
    check_error(query(text), ErrorCode::usage, "only reads");
  check_error(query("select * from Orders"), ErrorCode::usage, "the tables are Market, ");
}

}  // namespace lockstep::tables_test
