// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The parts that the io_uring and epoll backends share.

#include <sys/eventfd.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "runtime/io/network.hpp"
#include "runtime/io/receive_buffers.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep::io {

// The 64-bit user data of an io_uring or epoll event: kind(8) | generation(24) | slot(32). The slot indexes a table of
// connections or operations. The generation identifies stale events after a slot is reused.

enum class TagKind : std::uint8_t { ignored, wake, accept, receive, send, cancel, write, sync, connect };

struct Tag {
  TagKind kind = TagKind::ignored;
  std::uint32_t generation = 0;  ///< Reuse count of the slot. Only its low 24 bits fit in the packed tag.
  std::uint32_t slot = 0;

  static constexpr std::uint32_t generation_mask = (1u << 24) - 1;

  [[nodiscard]] constexpr std::uint64_t packed() const {
    return std::uint64_t{static_cast<std::uint8_t>(kind)} << 56 | std::uint64_t{generation & generation_mask} << 32 |
           slot;
  }
  [[nodiscard]] static constexpr Tag unpack(std::uint64_t bits) {
    return {static_cast<TagKind>(bits >> 56), static_cast<std::uint32_t>(bits >> 32) & generation_mask,
            static_cast<std::uint32_t>(bits)};
  }
  [[nodiscard]] constexpr bool matches(std::uint32_t current_generation) const {
    return (current_generation & generation_mask) == generation;
  }
};

struct ConnectionBase {
  int fd = -1;  ///< The socket, or -1 if the slot is free.
  std::uint32_t generation = 1;
  bool paused = false;
  bool sending = false;             ///< A send is in flight.
  std::span<const std::byte> rest;  ///< Unsent bytes of the current send.
  HeldBuffers held;                 ///< Data received while paused, delivered on resume().
};

/// Table of the connections of one Network. A ConnectionId combines a slot (an index into the table) with that slot's
/// generation. Releasing a slot increments its generation, which invalidates old ids. A slot whose generation counter
/// is exhausted is never reused. Only add() invalidates pointers to connections. Not thread-safe.
///
/// `Connection` is the backend's subclass of ConnectionBase.
template <class Connection>
class ConnectionTable {
 public:
  explicit ConnectionTable(std::uint32_t limit) : limit_(limit) {}

  [[nodiscard]] bool full() const { return live_ == limit_; }
  [[nodiscard]] std::uint32_t live() const { return live_; }
  [[nodiscard]] std::uint32_t slots() const { return static_cast<std::uint32_t>(slots_.size()); }
  [[nodiscard]] Connection& at(std::uint32_t slot) { return slots_[slot]; }

  /// Returns the connection, or null if the id is stale or invalid.
  [[nodiscard]] Connection* find(ConnectionId id) {
    const std::uint32_t slot = slot_of(id);
    if (slot >= slots_.size()) return nullptr;
    Connection& connection = slots_[slot];
    const bool alive = connection.fd >= 0 && connection.generation == static_cast<std::uint64_t>(id) >> 32;
    return alive ? &connection : nullptr;
  }

  [[nodiscard]] int socket_of(ConnectionId id) { return find(id) != nullptr ? find(id)->fd : -1; }
  [[nodiscard]] Endpoints endpoints(ConnectionId id) {
    const Connection* const connection = find(id);
    return connection == nullptr ? Endpoints{} : endpoints_of(connection->fd);
  }

  [[nodiscard]] static std::uint32_t slot_of(ConnectionId id) { return static_cast<std::uint32_t>(id); }
  [[nodiscard]] ConnectionId id_of(std::uint32_t slot) const {
    return ConnectionId{std::uint64_t{slots_[slot].generation} << 32 | slot};
  }

  /// Allocates a slot for a socket. Requires !full().
  [[nodiscard]] std::uint32_t add(int fd) {
    ++live_;
    if (free_.empty()) {
      free_.push_back(slots());
      slots_.emplace_back();
      free_.reserve(slots_.capacity());
    }
    const std::uint32_t slot = free_.back();
    free_.pop_back();
    slots_[slot].fd = fd;
    return slot;
  }

  void release(std::uint32_t slot) {
    --live_;
    const std::uint32_t generation = slots_[slot].generation;
    slots_[slot] = Connection{};
    slots_[slot].generation = generation + 1;
    if (generation != last_generation) free_.push_back(slot);
  }

 private:
  static constexpr std::uint32_t last_generation = UINT32_MAX;

  const std::uint32_t limit_;
  std::uint32_t live_ = 0;
  std::vector<Connection> slots_;
  std::vector<std::uint32_t> free_;
};

/// Double-buffered queue of network events. The batch returned by take() stays valid while new events are pushed. Not
/// thread-safe.
class EventQueue {
 public:
  [[nodiscard]] bool empty() const { return gathered_.empty(); }
  /// Returns true if the caller may still be using events from the last take(). The receive buffers of those events
  /// cannot be reused until the next take().
  [[nodiscard]] bool has_delivered() const { return !delivered_.empty(); }

  /// Returns true if an undelivered event has this kind.
  [[nodiscard]] bool has(NetworkEventKind kind) const {
    return std::ranges::contains(gathered_, kind, &NetworkEvent::kind);
  }

  void push(const NetworkEvent& event) { gathered_.push_back(event); }

  /// Returns the events pushed since the previous call. The events that the previous call returned become invalid, so
  /// `release(data)` is first called to free the buffer of each `received` event among them.
  template <class Release>
  [[nodiscard]] std::span<const NetworkEvent> take(Release&& release) {
    for (const NetworkEvent& event : delivered_) {
      if (event.kind == NetworkEventKind::received) release(event.data);
    }
    delivered_.clear();
    std::swap(delivered_, gathered_);
    return delivered_;
  }

  /// Removes the connection's undelivered events that satisfy the predicate.
  template <class Predicate>
  void withdraw(ConnectionId connection, Predicate&& should_remove) {
    std::erase_if(gathered_,
                  [&](const NetworkEvent& event) { return event.connection == connection && should_remove(event); });
  }

 private:
  std::vector<NetworkEvent> gathered_;
  std::vector<NetworkEvent> delivered_;
};

/// Table of the in-flight operations of one Disk. A slot is an index into the table. Closing a file is deferred until
/// its operations complete, so that its descriptor is not reused too early. Not thread-safe.
class DiskOperations {
 public:
  DiskOperations() = default;
  /// Closes the files whose close was deferred for operations that will now never run.
  ~DiskOperations() {
    for (const FileId file : closing_) ::close(static_cast<int>(file));
  }
  DiskOperations(const DiskOperations&) = delete;
  DiskOperations& operator=(const DiskOperations&) = delete;

  [[nodiscard]] std::uint32_t in_flight() const { return in_flight_; }

  /// Registers an operation and returns its index in the table. Copies the iovec list, because the kernel or a worker
  /// thread reads it later.
  [[nodiscard]] std::uint32_t begin(FileId file, std::span<const iovec> pieces, std::uint64_t token) {
    if (free_.empty()) {
      free_.push_back(static_cast<std::uint32_t>(operations_.size()));
      operations_.emplace_back();
      free_.reserve(operations_.capacity());
    }
    const std::uint32_t slot = free_.back();
    free_.pop_back();
    Operation& operation = operations_[slot];
    operation.pieces.assign(pieces.begin(), pieces.end());
    operation.file = file;
    operation.token = token;
    operation.active = true;
    ++in_flight_;
    return slot;
  }

  /// Returns an operation's iovec list, valid until end().
  [[nodiscard]] std::span<const iovec> pieces(std::uint32_t slot) const { return operations_[slot].pieces; }
  [[nodiscard]] std::uint32_t generation(std::uint32_t slot) const { return operations_[slot].generation; }

  [[nodiscard]] DiskCompletion end(std::uint32_t slot, std::int64_t result) {
    Operation& operation = operations_[slot];
    operation.active = false;
    ++operation.generation;
    free_.push_back(slot);
    --in_flight_;
    if (!closing_.empty() && !is_busy(operation.file) && std::erase(closing_, operation.file) != 0)
      ::close(static_cast<int>(operation.file));
    return {operation.token, result};
  }

  void close(FileId file) {
    if (is_busy(file)) {
      closing_.push_back(file);
    } else {
      ::close(static_cast<int>(file));
    }
  }

 private:
  struct Operation {
    std::uint64_t token = 0;
    FileId file = FileId::none;
    std::uint32_t generation = 0;
    bool active = false;
    std::vector<iovec> pieces;
  };

  [[nodiscard]] bool is_busy(FileId file) const {
    return std::ranges::any_of(operations_, [&](const Operation& o) { return o.active && o.file == file; });
  }

  std::vector<Operation> operations_;
  std::vector<std::uint32_t> free_;
  std::vector<FileId> closing_;
  std::uint32_t in_flight_ = 0;
};

/// Wakes the thread that owns this object, with a system call only if it is asleep. State transitions and effects:
///
///     awake --begin_sleep--> asleep --wake--> woken     writes the eventfd
///     awake --wake--> woken                             the next begin_sleep returns false
///     any   --end_sleep--> awake
///
/// Writes made before wake() are visible to the owner after the end_sleep() that consumes the wakeup. Any thread may
/// call wake(). Only the owner calls begin_sleep() and end_sleep(), and it waits on descriptor() between them.
class Waker {
 public:
  /// Creates the eventfd.
  [[nodiscard]] Result<void> open() {
    event_.reset(::eventfd(0, EFD_CLOEXEC));
    if (!event_.is_open()) return system_failure("eventfd", "for a reactor", errno);
    return {};
  }

  /// Returns the eventfd to wait on. Read 8 bytes to clear it.
  [[nodiscard]] int descriptor() const { return event_.get(); }

  /// Returns false if wake() was called since the last end_sleep(). The caller must not sleep in that case.
  [[nodiscard]] bool begin_sleep() {
    std::uint32_t expected = awake;
    // Pairs with the exchange in wake(). Acquires on failure too, to see the waking thread's writes.
    return state_.compare_exchange_strong(expected, asleep, std::memory_order_acq_rel, std::memory_order_acquire);
  }

  void end_sleep() {
    // Pairs with the exchange in wake() to acquire the writes of all waking threads.
    state_.exchange(awake, std::memory_order_acq_rel);
  }

  void wake() {
    // Pairs with the acquires in begin_sleep() and end_sleep(), so that the owner sees the caller's writes.
    if (state_.exchange(woken, std::memory_order_acq_rel) != asleep) return;
    wakes_.fetch_add(1, std::memory_order_relaxed);
    const std::uint64_t one = 1;
    // The write cannot fail: the eventfd's counter never overflows, because the woken thread resets it.
    [[maybe_unused]] const ssize_t written = ::write(event_.get(), &one, sizeof one);
  }

  /// Returns the number of wake() calls that needed a system call.
  [[nodiscard]] std::uint64_t wakes() const { return wakes_.load(std::memory_order_relaxed); }

 private:
  static constexpr std::uint32_t awake = 0, asleep = 1, woken = 2;

  alignas(64) std::atomic<std::uint32_t> state_{awake};
  std::atomic<std::uint64_t> wakes_{0};
  Descriptor event_;
};

}  // namespace lockstep::io
