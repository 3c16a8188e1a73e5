// SPDX-License-Identifier: Apache-2.0
#include "replay/export/row_lookups.hpp"

#include <fmt/format.h>
#include <sqlite3.h>

#include <algorithm>
#include <map>
#include <memory>

#include "base/text.hpp"

namespace lockstep {
namespace {

/// A virtual table without rows, which records the conditions that SQLite offers to it.
class LookupRecorder : public sqlite3_vtab {
 public:
  LookupRecorder(const ExportedTable& table, std::span<const ValueSet> sets)
      : sqlite3_vtab{}, table_(&table), sets_(sets) {}

  /// Makes the table visible to queries. This object must outlive the database.
  [[nodiscard]] bool add_to(sqlite3* database) {
    static const sqlite3_module module = [] {
      sqlite3_module callbacks{};
      callbacks.xConnect = [](sqlite3* owner, void* self, int, const char* const*, sqlite3_vtab** table, char**) {
        *table = static_cast<LookupRecorder*>(self);
        return static_cast<LookupRecorder*>(self)->declare(owner);
      };
      callbacks.xBestIndex = [](sqlite3_vtab* self, sqlite3_index_info* use) {
        static_cast<LookupRecorder*>(self)->record(*use);
        return SQLITE_OK;
      };
      callbacks.xDisconnect = [](sqlite3_vtab*) { return SQLITE_OK; };
      return callbacks;
    }();
    return sqlite3_create_module(database, table_->name.c_str(), &module, this) == SQLITE_OK;
  }

  [[nodiscard]] RowLookups lookups() const {
    RowLookups found{filters_};
    for (const auto& [columns, computed] : computed_columns_) {
      // The key of an actor does not select the rows of its containers well enough to be worth an index.
      const auto is_own_key = [&](std::size_t column) {
        return column < table_->key_columns && (column != 0 || table_->key_columns == 1);
      };
      if (std::ranges::any_of(computed, is_own_key)) found.indexes.emplace(computed.rbegin(), computed.rend());
    }
    return found;
  }

 private:
  [[nodiscard]] int declare(sqlite3* database) const {
    const auto define = [](const TableColumn& column) {
      return exact_sql::double_quoted(column.name) + " COLLATE decimal";
    };
    return sqlite3_declare_vtab(database, ("create table x (" + join(table_->columns, ", ", define) + ")").c_str());
  }

  /// SQLite calls this function several times for one use of the table in a join, with different conditions usable.
  void record(sqlite3_index_info& use) {
    KeyFilter filter{.uses_only_actor = use.colUsed <= 1};
    std::vector<int> columns;
    std::set<std::size_t> computed;
    int arguments = 0;
    for (int i = 0; i != use.nConstraint; ++i) {
      const auto& condition = use.aConstraint[i];
      const auto column = static_cast<std::size_t>(condition.iColumn);
      sqlite3_value* literal = nullptr;
      const bool is_literal = sqlite3_vtab_rhs_value(&use, i, &literal) == SQLITE_OK;
      if (condition.op == SQLITE_INDEX_CONSTRAINT_GE && condition.usable != 0 && is_literal) {
        // SQLite calls again without a condition that does not always apply, but only if the plan claims it.
        use.aConstraintUsage[i].argvIndex = ++arguments;
        add_set(filter, column, literal);
      }
      if (condition.op != SQLITE_INDEX_CONSTRAINT_EQ || condition.iColumn < 0) continue;
      columns.push_back(condition.iColumn);
      if (condition.usable == 0) continue;
      use.aConstraintUsage[i].argvIndex = ++arguments;
      if (!is_literal) computed.insert(column);
    }
    const auto is_same = [&](const KeyFilter& other) {
      return other.columns == filter.columns && other.uses_only_actor == filter.uses_only_actor;
    };
    if (std::ranges::none_of(filters_, is_same)) filters_.push_back(std::move(filter));
    auto& always_usable = computed_columns_.try_emplace(std::move(columns), computed).first->second;
    std::erase_if(always_usable, [&](std::size_t column) { return !computed.contains(column); });
  }

  /// Ignores a set of another type than the column's, so that the query still reports that mistake.
  void add_set(KeyFilter& filter, std::size_t column, sqlite3_value* number) const {
    if (column >= table_->key_columns || sqlite3_value_type(number) != SQLITE_INTEGER) return;
    const auto index = static_cast<std::size_t>(sqlite3_value_int64(number));
    const TableColumn::Type type = table_->columns[column].type;
    if (index < sets_.size() && type != TableColumn::Type::real &&
        sets_[index].is_text == (type == TableColumn::Type::text))
      filter.columns.emplace(column, &sets_[index]);
  }

  const ExportedTable* table_;
  std::span<const ValueSet> sets_;
  std::vector<KeyFilter> filters_;
  // The uses of the table, identified by the columns of their equalities. Each has the columns that it compares with a
  // computed value in every order of a join.
  std::map<std::vector<int>, std::set<std::size_t>> computed_columns_;
};

Result<std::vector<RowLookups>> record_lookups(std::span<const ExportedTable> tables,
                                               const exact_sql::QueryOutline& query) {
  std::vector<LookupRecorder> recorders;
  for (const ExportedTable& table : tables) recorders.emplace_back(table, query.sets);
  exact_sql::DecimalFields decimals;
  std::string problem;
  sqlite3* opened = nullptr;
  const int code = sqlite3_open(":memory:", &opened);
  const std::unique_ptr<sqlite3, int (*)(sqlite3*)> database(opened, sqlite3_close);
  const auto is_added = [&](LookupRecorder& recorder) { return recorder.add_to(opened); };
  if (code != SQLITE_OK || !std::ranges::all_of(recorders, is_added))
    return fail(ErrorCode::io, fmt::format("cannot plan the query: {}", sqlite3_errmsg(opened)));
  exact_sql::install(opened, decimals, problem);
  sqlite3_stmt* statement = nullptr;
  const bool is_planned = sqlite3_prepare_v2(opened, query.text.c_str(), -1, &statement, nullptr) == SQLITE_OK;
  sqlite3_finalize(statement);
  // A query that needs real tables, such as a PRAGMA, gets all rows.
  std::vector<RowLookups> found(tables.size());
  if (is_planned) std::ranges::transform(recorders, found.begin(), &LookupRecorder::lookups);
  return found;
}

}  // namespace

Result<std::vector<RowLookups>> find_row_lookups(std::span<const ExportedTable> tables, const std::string& query,
                                                 const exact_sql::QueryOutline& outline) {
  auto found = LOCKSTEP_TRY(record_lookups(tables, outline));
  // The indexes must suit the text that will run.
  auto executed = LOCKSTEP_TRY(record_lookups(tables, {.text = query}));
  for (std::size_t i = 0; i != found.size(); ++i) found[i].indexes = std::move(executed[i].indexes);
  return found;
}

}  // namespace lockstep
