// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The formats in which tables are exported, and SQL queries on them. Blocking; not thread-safe.

#include <memory>
#include <string>
#include <vector>

#include "replay/export/tables.hpp"

namespace lockstep {

enum class TableFormat {
  jsonl,  ///< One JSON object per row (https://jsonlines.org).
  csv,    ///< RFC 4180, with LF line ends. A null is empty, and an empty string is "".
  sqlite,
};

struct TableOutput {
  TableFormat format = TableFormat::jsonl;
  std::string path = {};                 ///< A file to create; for CSV, a directory. Empty for stdout.
  std::vector<std::string> tables = {};  ///< The tables to write. Empty for all.
  bool names_tables = true;              ///< Whether each line of JSON has the member "table".
  bool is_for_people = false;            ///< Escapes control characters in CSV, as is always done on a terminal.
};

/// Returns a sink that writes tables. The output appears at `path` when finish() succeeds, and never replaces a file.
[[nodiscard]] Result<std::unique_ptr<TableSink>> make_table_writer(TableOutput output);

/// Returns a sink that loads the rows which `query` may read into a temporary SQLite database. Its finish() runs the
/// query, and passes the rows to `result`. Its begin() fails unless `query` is one valid statement that only reads.
[[nodiscard]] std::unique_ptr<TableSink> make_table_query(std::string query, TableSink& result);

}  // namespace lockstep
