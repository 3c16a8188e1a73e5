// SPDX-License-Identifier: Apache-2.0
#pragma once

/// WriteChecker implements checked mode for one executor. It detects writes that bypass the write barrier, by comparing
/// each actor with a ShadowImage. It reverts such writes, so that the process survives to report them. It does not
/// change the state of a correct program.
///
/// A small actor is compared completely after each invocation. In a large actor, only the memory near the ranges that
/// the handler reported to the write barrier is compared every time. A complete comparison follows at intervals
/// proportional to the actor's size, so the average cost per invocation is constant.
///
/// The first run therefore finds a changed byte, but not always the invocation that wrote it. The caller then runs the
/// same input with a second checker, which watches that byte to identify the invocation and the field that owned the
/// byte.
///
/// has_finding() is thread-safe. Call the other public functions only while the executor is idle.

#include <atomic>
#include <map>
#include <optional>
#include <string>

#include "replay/shadow_image.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/invocation_observer.hpp"

namespace lockstep {

struct UntrackedWrite {
  Address address;
  std::uint64_t offset = 0;  ///< Position of the first changed byte in the actor's memory.
  std::uint64_t seq = 0;     ///< Sequence number of the journal record that caused the handler call.
  std::string actor = {};    ///< Such as `bank.Branch/3`.
  std::string message = {};
  std::string field = {};  ///< The changed field, such as `accounts[19]`. Empty if the byte belongs to no field.
  std::string text = {};   ///< The complete report, on one line.
};

class WriteChecker final : private InvocationObserver {
 public:
  /// Observes `host`, which must outlive this object. To identify the invocation that made an untracked write, run the
  /// same input again with a new checker, and pass that write as `watched`.
  explicit WriteChecker(ActorHost& host, std::optional<UntrackedWrite> watched = {});
  ~WriteChecker() { host_.observe_invocations(nullptr); }
  WriteChecker(const WriteChecker&) = delete;
  WriteChecker& operator=(const WriteChecker&) = delete;

  /// Checks all memory of each large actor for untracked writes. Call after the last invocation, because the check that
  /// follows each invocation usually covers only part of a large actor.
  void finish();
  [[nodiscard]] bool has_finding() const { return has_finding_.load(std::memory_order_relaxed); }
  /// Returns the first untracked write since the previous call.
  [[nodiscard]] std::optional<UntrackedWrite> take_finding();

 private:
  struct Tracked {
    ShadowImage shadow;
    std::uint64_t uncompared = 0;      ///< Invocations since all of the actor's memory was last compared with `shadow`.
    const Handler* handler = nullptr;  ///< This and the following fields describe the latest invocation.
    std::uint64_t seq = 0;
    bool starting = false;
  };

  void before(const Actor& actor, const Handler& handler, const Delivery& delivery) override;
  void started() override;
  void after(TrapKind trap, std::span<const std::byte> effects) override;
  void settled() override;
  void on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) override;

  [[nodiscard]] bool is_watched() const { return watched_ && watched_->address == actor_->address; }
  [[nodiscard]] bool is_comparison_due();
  void begin_user_code();
  void compare_image();
  void compare_guards();
  void look_up_owner();
  void report(std::optional<std::uint64_t> offset);

  ActorHost& host_;
  std::optional<UntrackedWrite> watched_;
  std::optional<UntrackedWrite> finding_;
  std::atomic<bool> has_finding_ = false;  // Relaxed, because finding_ is read only after the executor is joined.
  std::map<Address, Tracked> large_actors_;
  Tracked small_actor_;  // Reused for each invocation of a small actor.
  // A large actor is normally compared in full only periodically. For the first invocations of each handler it is
  // compared every time, until early_bytes_per_handler bytes have been compared. This map counts those bytes.
  std::map<const Handler*, std::uint64_t> early_bytes_;

  // The current invocation.
  const Actor* actor_ = nullptr;
  Tracked* tracked_ = nullptr;
  bool in_user_code_ = false;
  std::string owner_;  // The field, such as `accounts[19]`, that last held the byte whose write is being traced.
  bool owner_may_change_ = false;
  int owner_lookups_left_ = 0;
};

}  // namespace lockstep
