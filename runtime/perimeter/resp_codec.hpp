// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Translates Redis commands into actor messages using the application's mapping (lockstep/resp.hpp) and
/// replies in command order. Commands such as PING are answered directly. Rejections and handler failures become error
/// replies. A protocol error also closes the connection once earlier commands have completed.
///
/// Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <string_view>

#include "lockstep/resp.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/perimeter/authenticator.hpp"
#include "runtime/perimeter/client_sockets.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/intake.hpp"
#include "runtime/perimeter/outbox.hpp"
#include "runtime/perimeter/resp_parser.hpp"
#include "runtime/perimeter/resp_session.hpp"

namespace lockstep {

class RespCodec {
 public:
  /// Returns the address at which the client of a connection can reach this node.
  using AddressOf = std::function<io::Endpoint(io::ConnectionId)>;

  RespCodec(AddressOf address_of, Authenticator& authenticator, Intake& intake, Outbox& outbox,
            PerimeterMetrics& metrics, const CodecLimits& limits, const resp::Application& application);

  /// Resets the per-poll limit on commands that need no actor, such as PING. Call at the start of each poll iteration.
  void begin_poll() { local_commands_ = 0; }
  /// Consumes complete commands from the start of `bytes`.
  [[nodiscard]] Consumed consume(Connection& connection, std::span<const std::byte> bytes, const Now& now);
  /// Writes a reply, or buffers it until earlier commands complete. Returns false if the command already has a reply.
  [[nodiscard]] bool send_reply(Connection& connection, const ReplyFrame& reply, const std::byte* payload);
  /// Sends a disk-full error for every command that still awaits its reply. Those commands may still execute later, but
  /// their replies are then ignored.
  void report_full_disk(Connection& connection);
  /// Restores the protocol state of a connection that the previous executable handed over during an upgrade.
  void restore(Connection& connection, const KeptConnection& kept, const Now& now);

 private:
  using Then = Consumed::Then;

  [[nodiscard]] Then run(Connection& connection, const Now& now);
  template <class Call>
  [[nodiscard]] bool call_application(const Call& call);
  [[nodiscard]] bool run_built_in(Connection& connection, resp::Command& command, const Now& now);
  [[nodiscard]] bool authenticate(Connection& connection, std::string_view token);
  [[nodiscard]] Then run_in_transaction(Connection& connection, resp::Command& command, const Now& now);
  [[nodiscard]] bool enqueue(Connection& connection, resp::Command& command, const Now& now);
  [[nodiscard]] Then exec(Connection& connection, resp::Command& command, const Now& now);
  [[nodiscard]] Then ask(Connection& connection, const resp::Command& command, const Now& now);
  void reply_now(Connection& connection, std::string_view text);
  void render(const RespSession::Pending& slot, const ReplyFrame& reply, const std::byte* payload,
              std::string& output) const;
  [[nodiscard]] std::string_view uppercase_name(std::string_view name);
  [[nodiscard]] std::string rejection_reply(wire::WireError error);
  [[nodiscard]] std::string full_disk_reply(std::string_view outcome);

  AddressOf address_of_;
  Authenticator& authenticator_;
  Intake& intake_;
  Outbox& outbox_;
  PerimeterMetrics& metrics_;
  CodecLimits limits_;
  resp::Application application_;
  RespParser parser_;
  MessageBuilder builder_;
  std::string name_;                  ///< Upper-case name of the current command.
  std::string reply_;                 ///< Reply to the current command, if it is answered without an actor.
  std::uint32_t local_commands_ = 0;  ///< Commands handled without an actor in this poll iteration.
  std::int64_t started_ns_ = -1;
};

}  // namespace lockstep
