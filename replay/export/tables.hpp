// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Presents state, requests and events as relational tables (docs/guides/backup.md, "Tables"). Rows are passed on one
/// at a time, and actors are read one at a time. Blocking; not thread-safe.

#include <map>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "replay/debugger/state_source.hpp"

namespace lockstep {

struct TableColumn {
  enum class Type {
    integer,  ///< Fits in an int64. Includes bool.
    unsigned64,
    decimal,  ///< A Fixed or a 128-bit integer.
    real,
    text,  ///< A String, an enum or JSON.
  };
  std::string name;
  Type type = Type::text;
};

struct ExportedTable {
  std::string name;
  std::vector<TableColumn> columns = {};
  const MessageDecoder* messages = nullptr;  ///< Describes the messages in the cells of the kind `json`.
  std::size_t key_columns = 0;               ///< The number of leading columns that identify a row of the state.
};

/// A union of values and ranges, either of text or of numbers. A number has no zeros at the end of its decimal places.
struct ValueSet {
  struct Bound {
    std::string value;
    bool is_included = true;
  };
  struct Range {
    std::optional<Bound> low = {};
    std::optional<Bound> high = {};
  };
  bool is_text = false;
  std::set<std::string, std::less<>> values = {};
  std::vector<Range> ranges = {};
};

/// Describes the rows that one use of a table needs.
struct KeyFilter {
  /// Maps key columns to the sets that must contain a row's values. The sink owns the sets.
  std::multimap<std::size_t, const ValueSet*> columns = {};
  bool uses_only_actor = false;  ///< All columns but the first may be left null.
};

struct TableCell {
  /// A `number` or a `boolean` is valid JSON. A `string` may hold any bytes.
  enum class Kind { null, number, boolean, string, json };
  Kind kind = Kind::null;
  std::string text = {};
};

class TableSink {
 public:
  virtual ~TableSink() = default;
  /// Receives all tables, which stay valid until the last row. Returns for each whether its rows are wanted.
  [[nodiscard]] virtual Result<std::vector<bool>> begin(std::span<const ExportedTable> tables) = 0;
  /// Called after begin(). The rows of a wanted table that match none of the returned filters may be left out.
  [[nodiscard]] virtual std::vector<KeyFilter> key_filters(std::size_t /*table*/) const { return {KeyFilter()}; }
  /// Called after begin(). Returns true if the actors must come in descending order of their keys.
  [[nodiscard]] virtual bool is_descending() const { return false; }
  /// Called before each actor of a state. Returns true if the remaining actors may be left out.
  [[nodiscard]] virtual bool has_enough_rows() { return false; }
  /// `table` is an index into the tables. The rows of different tables are interleaved.
  [[nodiscard]] virtual Result<void> add(std::size_t table, std::span<const TableCell> row) = 0;
  /// Called by the owner of the sink after the last row.
  [[nodiscard]] virtual Result<void> finish() = 0;
};

/// Exports a table for each actor type and each container in it, and `lockstep_timers`. Calls source.finish().
[[nodiscard]] Result<StateOrigin> export_state(StateSource& source, TableSink& sink);

/// The part of one release's journal that follows `after`, up to and including `last`.
struct HistoryRange {
  const DataDirectory& directory;
  const Application& application;
  Position after;
  Position last;
  std::function<void(std::uint64_t seq)> on_progress = {};
};

/// Returns the table `requests`, or `events`, of a history. `directory` must outlive the result.
[[nodiscard]] ExportedTable requests_table(const DataDirectory& directory);
[[nodiscard]] ExportedTable events_table(const DataDirectory& directory);

// The next functions add rows to a sink that has begun with one of those tables. They leave the column `told` null.

/// A request whose outcome took longer may follow later requests. Sets `listed_seq` to the sequence number up to which
/// all requests have a row. After a hash mismatch, the later requests have none.
[[nodiscard]] Result<Verification> export_requests(const HistoryRange& range, TableSink& sink,
                                                   std::uint64_t& listed_seq);
/// Lists the requests from `first_seq` to `last_seq` without a replay. Their outcomes are `unknown`.
[[nodiscard]] Result<void> export_unknown_requests(const DataDirectory& directory, std::uint64_t first_seq,
                                                   std::uint64_t last_seq, TableSink& sink);
/// Lists all events that were published to `stream`, which is TYPE.STREAM or TYPE/KEY.STREAM. Omits those after a hash
/// mismatch.
[[nodiscard]] Result<Verification> export_events(const HistoryRange& range, const std::string& stream, TableSink& sink);

}  // namespace lockstep
