// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Translates Redis commands into actor messages using the application's mapping (lockstep/resp.hpp) and
/// replies in command order. Commands such as PING are answered directly. Rejections and handler failures become error
/// replies. A protocol error also closes the connection once earlier commands have completed.
///
/// Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "lockstep/resp.hpp"
#include "protocols/redis/resp_parser.hpp"
#include "protocols/redis/resp_session.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/perimeter/authenticator.hpp"
#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/intake.hpp"
#include "runtime/perimeter/outbox.hpp"

namespace lockstep {

class RespCodec final : public Codec {
 public:
  RespCodec(const resp::Application& application, const CodecContext& context, const io::Endpoint* advertised);

  void begin_poll() override { local_commands_ = 0; }
  Consumed consume(Connection& connection, std::span<const std::byte> bytes, const Now& now) override;
  /// Writes a reply, or buffers it until earlier commands complete.
  Answered send_reply(Connection& connection, const ReplyFrame& reply, std::span<const std::byte> payload) override;
  Answered interrupt(Connection& connection, Interruption why) override;
  /// Returns a line with the protocol version, database and name, followed by the commands of an open transaction.
  std::optional<std::string> save(const Connection& connection) const override;
  bool restore(Connection& connection, std::string_view saved, const Now& now) override;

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

  io::Network& network_;
  std::optional<io::Endpoint> advertised_;  ///< Overrides the address that SENTINEL reports.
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
