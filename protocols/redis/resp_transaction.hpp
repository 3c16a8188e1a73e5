// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The commands between MULTI and EXEC. Each is stored either as an actor message or, if it needs no actor, as its
/// encoded reply. Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/resp.hpp"

namespace lockstep {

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

}  // namespace lockstep
