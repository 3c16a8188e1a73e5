// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Makes SQLite compute with exact numbers. SQLite itself has only int64 and double, so it would round a decimal or a
/// large integer, or compare it as text.
///
/// Every number is instead a text value with a special prefix. The collation `decimal` orders such values by number. A
/// query is rewritten, so that each of its expressions yields such a value and has that collation. Comparisons, joins,
/// sorting and grouping then remain SQLite's own. An operation that cannot be exact fails the query.
///
/// Not thread-safe.

#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "replay/export/tables.hpp"

struct sqlite3;
struct sqlite3_value;

namespace lockstep::exact_sql {

/// The names of the decimal fields of all messages, each with its number of decimal places.
using DecimalFields = std::set<std::pair<std::string, std::size_t>>;

/// Adds the collation and the functions that a rewritten query needs. They keep the references. A collation cannot fail
/// a query, so it writes its error to `problem`. The caller must check that before it uses each row.
void install(sqlite3* database, DecimalFields& decimals, std::string& problem);

/// Rewrites one statement that SQLite has accepted. The names of its result columns may change.
[[nodiscard]] Result<std::string> rewrite(std::string_view query);

/// The LIMIT of a query that reads one table in the order of its actors. Unless the query is an aggregate, further
/// actors cannot change a result that has reached the limit.
struct RowLimit {
  std::uint64_t rows = 0;
  std::uint64_t offset = 0;
  bool is_descending = false;
};

/// What the text of a query says about the rows that it needs.
struct QueryOutline {
  /// The rewritten query, for planning only. It has further conditions `COLUMN >= N`, with an integer of SQLite. Each
  /// stands for "COLUMN is in sets[N]", and would not change the result. SQLite finds the tables that they apply to.
  std::string text = {};
  std::vector<ValueSet> sets = {};
  std::optional<RowLimit> limit = {};
};

/// Requires a query that rewrite() has accepted.
[[nodiscard]] QueryOutline outline(std::string_view query);

/// Quotes a name for SQL, or a field for CSV.
[[nodiscard]] std::string double_quoted(std::string_view text);

/// Returns the value to store for a number, which is given as in JSON, or as "inf" or "-inf".
[[nodiscard]] std::string stored_number(std::string_view digits, bool is_real);

/// Returns the value to store for a JSON document. Alters a string in it that would be mistaken for a stored number.
[[nodiscard]] std::string stored_json(std::string_view json);

/// Returns true if `text` would be mistaken for a stored number.
[[nodiscard]] bool is_stored_number(std::string_view text);

/// Returns true if a query fails when it compares `text` with a number, because the text spells one.
[[nodiscard]] bool spells_number(std::string text);

/// A query compares times, and durations, by their values. Returns the text that sorts in place of such a `text`, and
/// nullopt for any other.
[[nodiscard]] std::optional<std::string> time_sort_key(std::string_view text);

/// Converts a value in the result of a rewritten query.
[[nodiscard]] TableCell result_cell(sqlite3_value* value);

}  // namespace lockstep::exact_sql
