// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Per-connection RESP state: parser position, selected database and pending commands. Replies arrive in any order but
/// must be sent in command order, so early replies are encoded and buffered. Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "examples/kv/redis/resp.hpp"
#include "examples/kv/redis/resp_parser.hpp"
#include "runtime/perimeter/connection.hpp"

namespace lockstep {

/// The commands between MULTI and EXEC. Each is stored either as an actor message or, if it needs no actor, as its
/// encoded reply. Client I/O thread only.
class RespTransaction {
 public:
  /// Stores the command's actor message. Returns false if an earlier command addressed a different actor.
  [[nodiscard]] bool add_message(const resp::Command& command);
  void add_reply(std::string_view encoded);
  /// Frees the commands, and makes EXEC fail.
  void abort();

  [[nodiscard]] bool is_aborted() const { return is_aborted_; }
  [[nodiscard]] const Address& actor() const { return actor_; }
  /// Returns the messages queued for the actor. They are valid until the transaction changes.
  [[nodiscard]] std::vector<resp::Queued> messages() const;
  [[nodiscard]] std::size_t memory_bytes() const { return steps_.capacity() * sizeof(Step) + data_.capacity(); }

  /// Appends the response for the EXEC command to `output`. `reply` is the actor's reply to the whole transaction.
  void render(const resp::Application& application, resp::Reply reply, resp::Protocol protocol,
              std::string& output) const;

 private:
  struct Step {
    std::uint32_t message_type = 0;  ///< 0 if the step holds a ready RESP reply instead of a message for the actor.
    std::uint32_t shape = 0;
    std::uint32_t offset = 0;  ///< Start in data_; a multiple of 16.
    std::uint32_t bytes = 0;
  };

  void add(Step step, std::span<const std::byte> bytes);

  std::vector<Step> steps_;
  std::vector<std::byte> data_;
  Address actor_;
  bool is_aborted_ = false;
};

struct RespSession final : CodecState {
  struct Pending {
    std::uint32_t shape = 0;
    bool replied = false;
    resp::Protocol protocol{};
    std::unique_ptr<RespTransaction> transaction;  ///< Set if the command is EXEC.
    std::string early;                             ///< Encoded reply, buffered until earlier commands complete.
  };

  /// Appends a pending command.
  Pending& push(std::uint32_t shape) {
    if (count == slots.size()) grow();
    Pending& slot = at(count++);
    slot.shape = shape;
    slot.replied = false;
    slot.protocol = protocol;
    return slot;
  }
  /// Attaches the open transaction to its pending EXEC command, `slot`.
  void submit_transaction(Pending& slot) {
    slot_bytes += transaction->memory_bytes();
    slot.transaction = std::move(transaction);
  }
  /// Returns nullptr if `request` is not pending.
  [[nodiscard]] Pending* find(std::uint64_t request) {
    return request - first < count ? &at(request - first) : nullptr;
  }
  [[nodiscard]] Pending& front() { return at(0); }
  /// Marks a command as answered, and buffers its reply.
  void keep(Pending& slot, std::string_view reply) {
    slot.replied = true;
    slot_bytes -= slot.early.capacity();
    slot_bytes += slot.early.assign(reply).capacity();
    early_bytes += reply.size();
  }
  void pop() {
    Pending& slot = at(0);
    early_bytes -= slot.early.size();
    if (slot.early.capacity() > largest_kept_bytes) {
      slot_bytes -= std::exchange(slot.early, {}).capacity();
      slot_bytes += slot.early.capacity();
    }
    if (slot.transaction != nullptr) slot_bytes -= std::exchange(slot.transaction, nullptr)->memory_bytes();
    slot.early.clear();
    ++first;
    --count;
  }

  [[nodiscard]] std::size_t memory_bytes() const override {
    return slot_bytes + (transaction != nullptr ? transaction->memory_bytes() + transcript.capacity() : 0);
  }
  /// Returns true if the open MULTI transaction is large. The client then has only a limited time to finish it.
  [[nodiscard]] bool is_unfinished() const override {
    return transaction != nullptr && transaction->memory_bytes() > largest_kept_bytes;
  }
  /// Frees the ring buffer of pending commands if it is empty.
  void shrink() override {
    if (count != 0) return;
    slots = std::vector<Pending>();
    slot_bytes = 0;
  }

  std::unique_ptr<RespTransaction> transaction;  ///< Set between MULTI and EXEC.
  resp::Protocol protocol = resp::Protocol::resp2;
  /// The raw bytes of the commands queued in `transaction`. If an upgrade hands the connection to a new executable,
  /// that executable parses them again to rebuild the transaction.
  std::string transcript;
  RespScan scan;
  std::uint32_t database = 0;
  std::string name;             ///< Set by CLIENT SETNAME.
  std::uint64_t first = 1;      ///< Request number of the oldest pending command.
  bool runs_queries = false;    ///< The commands in flight are queries, not writes.
  bool awaits_replies = false;  ///< The next command is of the other kind, and waits until none is in flight.
  std::size_t count = 0;        ///< Number of pending commands.
  std::size_t early_bytes = 0;  ///< Total size of the replies that wait for earlier commands to complete.

 private:
  static constexpr std::size_t largest_kept_bytes = 4096;

  [[nodiscard]] Pending& at(std::uint64_t index) { return slots[(first + index) & (slots.size() - 1)]; }
  void grow() {
    std::vector<Pending> larger(slots.empty() ? 16 : slots.size() * 2);
    for (std::uint64_t i = 0; i != count; ++i) larger[(first + i) & (larger.size() - 1)] = std::move(at(i));
    slot_bytes += (larger.size() - slots.size()) * sizeof(Pending);
    slots = std::move(larger);
  }

  std::vector<Pending> slots;  ///< Ring buffer of pending commands; the size is a power of two.
  std::size_t slot_bytes = 0;  ///< Size of `slots` and of the memory that they own.
};

}  // namespace lockstep
