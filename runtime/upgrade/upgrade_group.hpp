// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The nodes that take part in an online upgrade, as one of them sees them. Use only on the sequencer's thread.

#include <cstdint>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "runtime/core/upgrade_record.hpp"

namespace lockstep {

// The messages of an online upgrade. Members exchange them in peer frames, and the next release's executable prints
// one as the result of a migration. The encoding is an UpgradeMessageHeader and a payload. All functions are pure.

enum class UpgradeStep : std::uint16_t {
  // Orders from the leader. They have no payload.
  rehearse = 1,  ///< Run a trial migration on a snapshot, while the cluster still accepts writes.
  migrate = 2,
  cancel = 3,
  // Reports to the leader.
  rehearsed = 4,        ///< The trial succeeded. The payload is an UpgradeRecord with the upgrade plan in `reason`.
  migrated = 5,         ///< The payload is an UpgradeRecord with the state hashes before and after migration.
  failed = 6,           ///< The payload is the text of the error.
  snapshot_needed = 7,  ///< A new member asks for a snapshot, because its release cannot replay the oldest batches.
  fenced = 8,           ///< The member has no state to migrate, but has the executable of the next release.
  // An order and its report, between `rehearse` and `migrate`.
  catch_up = 9,    ///< Migrate the actors that have changed since the trial, while the cluster still accepts writes.
  caught_up = 10,  ///< Like `rehearsed`, with the expected pause.
};

struct UpgradeMessageHeader {
  std::uint32_t version = 1;
  UpgradeStep step = UpgradeStep::failed;
  std::uint8_t round = 0;  ///< The number of catch-ups that the leader has ordered. A report repeats that of its order.
  std::uint8_t widens_access = 0;  ///< 1 in a report if the plan has UpgradePlan::wider_access.
  std::uint64_t attempt = 0;       ///< Identifies one run of the `upgrade` command.
  /// Batch at which requests were paused for the migration, or 0 during the trial run (rehearsal).
  std::uint64_t frozen_batch = 0;
  std::uint32_t release = 0;  ///< The N of the file NAME-N that is to run the next release.
  /// How long the upgrade pauses client requests: the limit in a message from the leader, or an estimate in a report to
  /// the leader.
  std::uint32_t pause_ms = 0;
};
static_assert(sizeof(UpgradeMessageHeader) == 32 && offsetof(UpgradeMessageHeader, attempt) == 8);
static_assert(offsetof(UpgradeMessageHeader, step) == 4 && offsetof(UpgradeMessageHeader, round) == 6);
static_assert(offsetof(UpgradeMessageHeader, widens_access) == 7);
static_assert(offsetof(UpgradeMessageHeader, frozen_batch) == 16 && offsetof(UpgradeMessageHeader, pause_ms) == 28);

struct UpgradeMessage {
  UpgradeMessageHeader header = {};
  UpgradeRecord record = {};  ///< A `failed` report uses only `reason`.

  [[nodiscard]] bool is_order() const {
    return header.step <= UpgradeStep::cancel || header.step == UpgradeStep::catch_up;
  }
};

/// Builds the message that tells the leader that an upgrade step failed, and why.
[[nodiscard]] UpgradeMessage upgrade_failure(std::string reason);

/// Encodes a message. Truncates `record.reason` to 32 KiB.
[[nodiscard]] std::vector<std::byte> encode(const UpgradeMessage& message);
/// Decodes and validates a message. `bytes` may be untrusted, and must be 16-byte aligned.
[[nodiscard]] Result<UpgradeMessage> decode_upgrade_message(std::span<const std::byte> bytes);

class UpgradeGroup {
 public:
  struct Participant {
    std::uint64_t id = 0;
    bool is_voter = true;
    bool is_connected = true;
  };
  struct Received {
    std::uint64_t sender = 0;
    UpgradeMessage message;
  };

  virtual ~UpgradeGroup() = default;

  [[nodiscard]] virtual std::uint64_t self() const = 0;
  [[nodiscard]] virtual std::uint64_t term() const = 0;
  /// Returns true if this node is the leader and may append to the log.
  [[nodiscard]] virtual bool leads() const = 0;
  [[nodiscard]] virtual std::vector<Participant> participants() const = 0;
  /// Sends a message, which may be lost unless `to` is this node.
  virtual void send(std::uint64_t to, const UpgradeMessage& message) = 0;

  [[nodiscard]] bool has_received() const { return !inbox_.empty(); }
  [[nodiscard]] std::vector<Received> take_received() { return std::exchange(inbox_, {}); }

  /// Set while another thread copies the state for an upgrade. The executors must not be given a new batch meanwhile.
  void set_copying(bool copying) { is_copying_ = copying; }
  [[nodiscard]] bool is_copying() const { return is_copying_; }

 protected:
  void deliver(std::uint64_t sender, UpgradeMessage message) { inbox_.push_back({sender, std::move(message)}); }

 private:
  std::vector<Received> inbox_;
  bool is_copying_ = false;
};

}  // namespace lockstep
