// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Prints journal records to stdout as text or JSON lines. Message fields are omitted if the journal has no schema.
/// Single-threaded.

#include <cstdint>
#include <optional>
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

class RecordPrinter {
 public:
  /// Creates a printer that shows only records whose type name contains `type` and whose target is among `actors`.
  RecordPrinter(std::string type, StateSelection actors, bool json)
      : type_(std::move(type)), actors_(std::move(actors)), json_(json) {}

  /// Loads the schema for the reader's current batch.
  void use_schema(const JournalReader& reader, std::uint64_t schema_id);
  /// Fails, suggesting similar names, if the filter matches no type in the schemas loaded so far.
  [[nodiscard]] Result<void> check_type() const;
  [[nodiscard]] bool matches(const RecordView& record) const;
  /// Prints one record. Returns false if its payload does not match the schema.
  bool print(const RecordView& record, std::uint64_t batch) const;

 private:
  [[nodiscard]] std::string type_of(const RecordHeader& header) const;
  [[nodiscard]] Result<std::string> body_of(const RecordView& record) const;

  std::string type_;
  StateSelection actors_;
  bool json_;
  Manifest manifest_{{}, {}};
  std::optional<MessageDecoder> decoder_;
  std::uint64_t schema_id_ = 0;
  std::vector<std::string> names_;  ///< Type names from all schemas loaded so far.
};

}  // namespace lockstep
