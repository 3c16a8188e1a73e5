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
/// byte. If the first run named the right request, the second also finds the source line.
///
/// has_finding() is thread-safe. Call the other public functions only while the executor is idle.

#include <atomic>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "lockstep/detail/arena.hpp"
#include "replay/debugger/store_watch.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/host_handle.hpp"

namespace lockstep {

/// A ShadowImage is a copy of an actor's memory, used to detect writes that bypass the write barrier. A handler
/// "declares" a range to the write barrier before writing it. Declared bytes may have any value, and all other bytes
/// must equal the copy. Not thread-safe.
class ShadowImage {
 public:
  /// Replaces the copy with the arena's current contents. Call only between handlers.
  void assign(const Arena& arena);
  /// Tells the next refresh() to copy this range again, because the framework has changed it between handlers.
  void invalidate(std::uint64_t offset, std::uint64_t bytes) { stale_.push_back({offset, bytes}); }
  /// Brings the copy up to date before the next handler. Copies the invalidated ranges and those that the last handler
  /// touched. Afterwards, no range is declared as writable.
  void refresh(const Arena& arena);

  void declare(std::uint64_t offset, std::uint64_t bytes);
  /// Marks a range as no longer writable and updates the copy with its current bytes, so that any later write to it is
  /// detected.
  void release(const Arena& arena, std::uint64_t offset, std::uint64_t bytes);
  [[nodiscard]] bool is_declared(std::uint64_t offset) const {
    return offset < declared_.size() && declared_[offset] != 0;
  }

  /// Finds and undoes writes that bypassed write tracking. Compares a range of the arena with this object's copy, and
  /// restores each changed byte that was not declared as writable. Returns the offset of the first such byte, if any.
  [[nodiscard]] std::optional<std::uint64_t> revert(const Arena& arena, std::uint64_t offset, std::uint64_t bytes);
  /// Like revert(), but checks only the memory in and near the ranges that the running handler has declared as writable
  /// or has freed.
  [[nodiscard]] std::optional<std::uint64_t> revert_nearby(const Arena& arena);
  /// Makes revert_nearby() also check this range for undeclared writes.
  void suspect(std::uint64_t offset, std::uint64_t bytes);

 private:
  static constexpr std::uint64_t line_bytes = 256;
  struct Range {
    std::uint64_t offset;
    std::uint64_t bytes;
  };

  void cover(std::uint64_t end);
  void touch(std::uint64_t offset, std::uint64_t bytes, bool declared);
  void copy(const Arena& arena, Range range);
  [[nodiscard]] std::uint64_t find_flag(std::uint64_t begin, std::uint64_t end, bool declared) const;

  std::vector<std::byte> expected_;     // The copy, padded with zeros to a multiple of line_bytes.
  std::vector<std::uint8_t> declared_;  // For each byte, 1 if the handler may write it, and otherwise 0.
  std::vector<bool> is_touched_;        // For each chunk of line_bytes: whether touched_lines_ lists it.
  std::vector<std::uint64_t> touched_lines_;
  std::vector<Range> stale_;
};

struct UntrackedWrite {
  Address address;
  std::uint64_t offset = 0;  ///< Position of the first changed byte in the actor's memory.
  std::uint64_t seq = 0;     ///< Sequence number of the journal record that caused the handler call.
  std::string actor = {};    ///< Such as `bank.Branch/3`.
  std::string message = {};
  std::string field = {};  ///< The changed field, such as `accounts[19]`. Empty if the byte belongs to no field.
  std::string text = {};   ///< The complete report, on one line.
  std::optional<SourceFrame> store = {};  ///< The code that wrote the byte, if it is known.
};

class WriteChecker final : private InvocationObserver {
 public:
  /// Observes `host`, which must outlive this object. To identify the invocation that made an untracked write, run the
  /// same input again with a new checker, and pass that write as `watched`. That checker uses a StoreWatch, so it
  /// must not run while a CallTraps object exists.
  explicit WriteChecker(HostHandle host, std::optional<UntrackedWrite> watched = {});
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
    bool is_small = false;
  };

  struct Running {
    const Actor* actor;
    Tracked* tracked;
    const Handler* handler;
  };

  void before(const Invocation& invocation) override;
  void started() override;
  void after(TrapKind trap, std::span<const std::byte> effects) override;
  void settled(const Actor& actor, TrapKind, std::span<const StagedTimer>) override;
  void before_compaction(const Actor& actor) override;
  void before_save(const Actor& actor, const detail::HostedField&) override { before_compaction(actor); }
  void on_write_event(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes) override;

  [[nodiscard]] bool is_watched() const { return watched_ && watched_->address == actor_->address(); }
  [[nodiscard]] bool is_comparison_due();
  [[nodiscard]] Tracked& open(const Actor& actor);
  void begin_user_code();
  void note_reader_write(const Arena& arena, WriteEvent event, std::uint64_t offset, std::uint64_t bytes);
  void catch_up(const Actor& actor, Tracked& tracked);
  void compare_image();
  void compare_guards();
  void look_up_owner();
  void report(std::optional<std::uint64_t> offset);

  HostHandle host_;
  std::optional<UntrackedWrite> watched_;
  std::optional<UntrackedWrite> finding_;
  std::atomic<bool> has_finding_ = false;  // Relaxed, because finding_ is read only after the executor is joined.
  std::map<Address, Tracked> large_actors_;
  std::deque<Tracked> small_actors_;  // Reused by each transaction.
  // A large actor is normally compared in full only periodically. For the first invocations of each handler it is
  // compared every time, until early_bytes_per_handler bytes have been compared. This map counts those bytes.
  std::map<const Handler*, std::uint64_t> early_bytes_;

  // The current transaction.
  std::vector<std::pair<const Actor*, Tracked*>> open_;
  std::vector<Running> running_;
  std::optional<StoreWatch> watch_;

  // The current invocation.
  const Actor* actor_ = nullptr;
  Tracked* tracked_ = nullptr;
  bool in_user_code_ = false;
  std::string owner_;  // The field, such as `accounts[19]`, that last held the byte whose write is being traced.
  bool owner_may_change_ = false;
  int owner_lookups_left_ = 0;
};

}  // namespace lockstep
