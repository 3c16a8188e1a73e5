// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Gives the frames of the native protocol the paths, JSON and errors of the HTTP interface, for clients with
/// wire::capability_json. See docs/reference/native-protocol.md. Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "protocols/http/message_bodies.hpp"
#include "runtime/perimeter/native_codec.hpp"

namespace lockstep::http {

class JsonPayloads final : public PayloadConverter {
 public:
  explicit JsonPayloads(const CodecContext& context);

  [[nodiscard]] std::size_t max_bytes() const override { return bodies_.max_body_bytes(); }
  [[nodiscard]] Converted<Target> read(Connection& connection, wire::FrameKind kind, std::string_view text) override;
  [[nodiscard]] std::shared_ptr<Conversion> prepare(std::uint32_t message_type,
                                                    std::span<const std::byte> message) override {
    return bodies_.prepare(message_type, message);
  }
  [[nodiscard]] Converted<std::string_view> print(std::uint32_t message_type,
                                                  std::span<const std::byte> message) override;
  [[nodiscard]] std::string print_error(const wire::ErrorBody& error, std::string_view text) const override;
  [[nodiscard]] std::string print_key_error(wire::WireError error) const override;

 private:
  [[nodiscard]] Checked<Target> find_target(Connection& connection, wire::FrameKind kind, std::string_view text);

  const Intake& intake_;
  Router router_;
  MessageBodies bodies_;
  // The message that print() has last converted. Many watchers of one query often get the same result in a row.
  std::uint32_t printed_type_ = 0;
  std::vector<std::byte> printed_message_;
  std::string_view printed_text_;
};

}  // namespace lockstep::http
