// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An in-memory journal for the test kit and tests. Builds batches in the same format as a real node and never discards
/// them. Single-threaded.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "control_generated.h"
#include "journal/format/batch.hpp"
#include "journal/format/invocation_id.hpp"
#include "lockstep/address.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {

class MemoryJournal {
 public:
  /// Creates a journal whose first batch holds the `genesis` record, with timestamp `time_ns`.
  MemoryJournal(const Genesis& genesis, std::uint64_t schema_id, std::int64_t time_ns);
  /// Creates an empty journal that continues from `start`.
  MemoryJournal(const Genesis& genesis, std::uint64_t schema_id, const JournalPosition& start);

  /// Record header fields for add().
  struct Message {
    Address target = {};
    std::uint32_t message_type = 0;
    Requester requester = {};
    std::uint64_t request = 0;
    std::uint32_t ack_distance = 0;
    RecordPrefix prefix = {};
    std::uint32_t user_reply_kib = 0;
  };
  /// Adds a record to the open batch. The timestamp is clamped so that it never decreases.
  void add(const Message& message, std::span<const std::byte> payload, std::int64_t time_ns);
  /// Opens a session on connection `route`, or resumes session `resume` if nonzero. Returns the session ID.
  std::uint64_t add_session_open(std::uint64_t secret, RouteId route, std::int64_t time_ns, std::uint64_t resume = 0,
                                 Principal principal = anonymous);
  /// Adds a record that closes `session`. `route` is the requesting connection, or none if the session expired.
  void add_session_close(std::uint64_t session, RouteId route, std::int64_t time_ns);
  void add_resolve(const Address& actor, std::uint64_t call, control::Resolution resolution, std::int64_t time_ns);
  void add_dismiss(const InvocationId& seen, std::int64_t time_ns);
  /// Finishes the current batch. A batch without records only advances time to `time_ns`.
  BatchView seal(std::int64_t time_ns);
  /// Appends a batch that saves all hosted objects. No batch may be open.
  BatchView seal_saving_checkpoint();
  /// Appends a copy of a batch that continues from end(). No batch may be open.
  BatchView copy(const BatchView& next);

  [[nodiscard]] std::size_t size() const { return batches_.size(); }
  /// Returns batch `i` (zero-based). The view stays valid as the journal grows.
  [[nodiscard]] BatchView batch(std::size_t i) const;
  /// Returns the position after the last finished batch.
  [[nodiscard]] const JournalPosition& end() const { return end_; }
  [[nodiscard]] std::uint64_t last_seq() const { return seq_; }
  [[nodiscard]] const Genesis& genesis() const { return genesis_; }

 private:
  struct AlignedBytes {
    explicit AlignedBytes(std::span<const std::byte> from);
    [[nodiscard]] std::span<const std::byte> bytes() const;
    std::unique_ptr<std::uint64_t[]> words;  // operator new aligns to 16 bytes.
    std::size_t size;
  };
  struct Sealed {
    BatchHeader header;
    AlignedBytes payload;
  };

  void append(RecordHeader header, const RecordPrefix& prefix, const Address& actor, std::span<const std::byte> payload,
              std::int64_t time_ns);
  void append(RecordHeader header, std::span<const std::byte> payload, std::int64_t time_ns);

  Genesis genesis_;
  std::uint64_t schema_id_;
  JournalPosition end_;
  std::uint64_t seq_ = 0;
  std::int64_t time_ns_ = 0;
  std::int64_t first_time_ns_ = 0;
  std::uint32_t open_records_ = 0;
  std::vector<std::byte> open_;
  std::vector<std::unique_ptr<Sealed>> batches_;
};

}  // namespace lockstep
