// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Prints journal records to stdout as text or JSON lines. Message fields are omitted if the journal has no schema.
/// Single-threaded.

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "journal/read/reader.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/core/message_decoder.hpp"

namespace lockstep {

/// Formats a timestamp as 2026-01-07T10:36:02.118197000Z.
[[nodiscard]] std::string time_text(std::int64_t time_ns);
/// Formats a duration in the largest unit that divides it, as in "24h" or "1500ms".
[[nodiscard]] std::string period_text(std::int64_t period_ns);
/// Says when a timer fires, as in "at TIME, every 5s" or "at the end of session 7". The arguments are as in TimerSlot.
[[nodiscard]] std::string timer_text(std::int64_t deadline_ns, std::int64_t period_ns,
                                     std::string_view preposition = "at");

/// A record passes if it meets all conditions.
struct RecordFilter {
  std::string type = {};  ///< A part of the type's name.
  StateSelection actors = {};
  std::optional<Principal> principal = {};
  /// Names and values of fields at any depth of the message. A value is written as in JSON, but without quotes.
  std::vector<std::pair<std::string, std::string>> fields = {};
  std::function<bool(const RecordView&)> predicate = {};
  /// Passes only requests, the results of upgrades, skips, breaks and the decisions of operators.
  bool hides_internal = false;
};

class RecordPrinter {
 public:
  RecordPrinter(RecordFilter filter, bool json) : filter_(std::move(filter)), json_(json) {}

  /// Loads the schema for the reader's current batch.
  void use_schema(const JournalReader& reader, std::uint64_t schema_id);
  /// Fails, and says why, if the schemas loaded so far show that no record can pass the filter.
  [[nodiscard]] Result<void> check_filter() const;
  [[nodiscard]] bool matches(const RecordView& record) const;
  /// Prints one record. Returns false if its payload does not match the schema.
  bool print(const RecordView& record, std::uint64_t batch) const;

 private:
  void learn_names();
  [[nodiscard]] std::string type_of(const RecordHeader& header) const;
  [[nodiscard]] Result<std::string> body_of(const RecordView& record) const;

  RecordFilter filter_;
  bool json_;
  Manifest manifest_{{}, {}};
  std::optional<MessageDecoder> decoder_;
  std::uint64_t schema_id_ = 0;
  // From all schemas loaded so far.
  std::map<std::string, std::string> types_;  // For each type: why it is never journaled, or "" if it can be.
  std::set<std::string> field_names_;
};

}  // namespace lockstep
