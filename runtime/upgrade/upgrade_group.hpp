// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The nodes that take part in an online upgrade, as one of them sees them. Use only on the sequencer's thread.

#include <cstdint>
#include <utility>
#include <vector>

#include "runtime/upgrade/upgrade_message.hpp"

namespace lockstep {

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
