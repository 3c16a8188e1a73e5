// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds out how a query looks up rows by key, before any row is loaded. The query is planned on empty virtual tables,
/// to which SQLite reports the conditions on each use of a table (https://sqlite.org/vtab.html#xbestindex).
/// Not thread-safe.

#include <set>
#include <span>
#include <string>
#include <vector>

#include "replay/export/exact_sql.hpp"
#include "replay/export/tables.hpp"

namespace lockstep {

struct RowLookups {
  /// The query has the same result without the rows that match none of these filters.
  std::vector<KeyFilter> filters = {KeyFilter()};
  /// Each list holds the columns by which a subquery finds rows, in descending order. SQLite would scan the table each
  /// time, because it builds its own indexes only for joins.
  std::set<std::vector<std::size_t>> indexes = {};
};

/// Returns one element for each table. `query` is a result of exact_sql::rewrite(). The filters point into `outline`.
[[nodiscard]] Result<std::vector<RowLookups>> find_row_lookups(std::span<const ExportedTable> tables,
                                                               const std::string& query,
                                                               const exact_sql::QueryOutline& outline);

}  // namespace lockstep
