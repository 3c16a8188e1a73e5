// SPDX-License-Identifier: Apache-2.0
#include "replay/export/row_lookups.hpp"

#include <fmt/format.h>
#include <sqlite3.h>

#include <algorithm>
#include <map>
#include <memory>

#include "base/text.hpp"
#include "replay/export/exact_sql.hpp"

namespace lockstep {
namespace {

/// A virtual table without rows, which records the conditions that SQLite offers to it.
class LookupRecorder : public sqlite3_vtab {
 public:
  explicit LookupRecorder(const ExportedTable& table) : sqlite3_vtab{}, table_(&table) {}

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
    RowLookups found;
    if (!filters_.empty()) found.filters.assign(filters_.begin(), filters_.end());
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
    KeyFilter filter;
    std::vector<int> columns;
    std::set<std::size_t> computed;
    int arguments = 0;
    for (int i = 0; i != use.nConstraint; ++i) {
      const auto& condition = use.aConstraint[i];
      if (condition.op != SQLITE_INDEX_CONSTRAINT_EQ || condition.iColumn < 0) continue;
      columns.push_back(condition.iColumn);
      if (condition.usable == 0) continue;
      use.aConstraintUsage[i].argvIndex = ++arguments;
      const auto column = static_cast<std::size_t>(condition.iColumn);
      if (sqlite3_value* literal = nullptr; sqlite3_vtab_rhs_value(&use, i, &literal) == SQLITE_OK) {
        add_literal(filter, column, literal);
      } else {
        computed.insert(column);
      }
    }
    filters_.insert(std::move(filter));
    auto& always_usable = computed_columns_.try_emplace(std::move(columns), computed).first->second;
    std::erase_if(always_usable, [&](std::size_t column) { return !computed.contains(column); });
  }

  /// Ignores a literal of another type than the column's, so that the query still reports that mistake.
  void add_literal(KeyFilter& filter, std::size_t column, sqlite3_value* literal) const {
    if (column >= table_->key_columns || sqlite3_value_type(literal) != SQLITE_TEXT) return;
    const bool is_number = exact_sql::is_stored_number(reinterpret_cast<const char*>(sqlite3_value_text(literal)));
    const TableColumn::Type type = table_->columns[column].type;
    if (type != TableColumn::Type::real && is_number != (type == TableColumn::Type::text))
      filter[column] = exact_sql::result_cell(literal).text;
  }

  const ExportedTable* table_;
  std::set<KeyFilter> filters_;
  // The uses of the table, identified by the columns of their equalities. Each has the columns that it compares with a
  // computed value in every order of a join.
  std::map<std::vector<int>, std::set<std::size_t>> computed_columns_;
};

}  // namespace

Result<std::vector<RowLookups>> find_row_lookups(std::span<const ExportedTable> tables, const std::string& query) {
  std::vector<LookupRecorder> recorders(tables.begin(), tables.end());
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
  const bool is_planned = sqlite3_prepare_v2(opened, query.c_str(), -1, &statement, nullptr) == SQLITE_OK;
  sqlite3_finalize(statement);
  // A query that needs real tables, such as a PRAGMA, gets all rows.
  std::vector<RowLookups> found(tables.size());
  if (is_planned) std::ranges::transform(recorders, found.begin(), &LookupRecorder::lookups);
  return found;
}

}  // namespace lockstep
