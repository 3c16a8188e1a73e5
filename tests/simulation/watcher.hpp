// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The client of the combined simulation that follows a live query, and its oracle.

#include "base/json_text.hpp"
#include "tests/simulation/linked_groups.hpp"

namespace lockstep::linked_groups {

inline bool is_error_or_goodbye(const ReadFrame& received) {
  return received.header.kind == wire::FrameKind::error || received.header.kind == wire::FrameKind::goodbye;
}

/// A connection that speaks the native protocol without the client library.
class RawConnection {
 public:
  explicit RawConnection(SimulatedMembers& members) : members_(members) {}

  [[nodiscard]] bool is_open() const { return is_same_process() && socket_.is_open(); }
  /// Returns true if a running node has closed the connection, and has given no reason since the last read().
  [[nodiscard]] bool was_dropped() {
    if (!is_same_process() || socket_.is_open()) return false;
    start_ = 0;
    return std::ranges::none_of(frames_of(socket_.read_frames()), is_error_or_goodbye);
  }
  void close() {
    if (is_open()) socket_.close();
    start_ = 0;
  }
  void open(std::uint32_t member, std::uint64_t perimeter, bool uses_websocket = false) {
    close();
    if (!members_.is_up(member) || !members_.status(member)) return;
    member_ = member;
    start_ = members_.starts(member);
    socket_ = SimulatedSocket(members_.at(member).network(perimeter), uses_websocket);
  }
  void send(const std::string& bytes) {
    if (is_open()) socket_.send(bytes);
  }
  [[nodiscard]] std::vector<ReadFrame> read() {
    const std::string input = is_open() ? socket_.read_frames() : "";
    return input.empty() ? std::vector<ReadFrame>() : frames_of(input);
  }

 private:
  [[nodiscard]] bool is_same_process() const { return members_.is_up(member_) && members_.starts(member_) == start_; }

  SimulatedMembers& members_;
  std::uint32_t member_ = 0;
  std::uint64_t start_ = 0;
  SimulatedSocket socket_;
};

inline std::string_view text_in(std::span<const std::byte> bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

/// Watches the history of office 0. It moves between the members, and is sometimes slow to grant credit. Over
/// WebSocket, it uses JSON.
class Watcher {
 public:
  Watcher(LinkedGroups& linked, std::size_t group, bool uses_websocket)
      : linked_(linked), group_(group), uses_websocket_(uses_websocket), connection_(linked.groups[group]) {}

  void step() {
    const bool must_move = !connection_.is_open() || has_ended_;
    if (linked_.below(must_move ? 50 : 1500) == 0 && (must_move || linked_.has_load)) watch();
    for (const ReadFrame& received : connection_.read()) {
      has_ended_ |= received.header.kind == wire::FrameKind::error;
      if (received.header.kind == wire::FrameKind::stream_item) take_item(received.payload);
    }
    if (owed_bytes_ == 0 || linked_.below(200) != 0) return;
    const wire::Credit credit{std::exchange(owed_bytes_, 0U)};
    connection_.send(frame({.kind = wire::FrameKind::credit, .request = 1}, text_in(object_bytes(credit))));
  }

  /// Once the group is quiet, the latest result must become that of a linearizable query.
  void check_last_result() {
    GroupClient client(linked_.groups[group_], "", 0);
    std::optional<History> last;
    for (const client::Instant until = linked_.now() + 60s; linked_.violation().empty(); linked_.run_for(10ms)) {
      const std::string query = payload_of<regions::GetBalance>(0U);
      const auto reply = linked_.ask(client, wire::FrameKind::query, ref<Office>(0).address(),
                                     message_id<regions::GetBalance>, std::as_bytes(std::span(query)));
      if (reply) last = history_in(*reply->as<regions::Total>());
      if (last && last == latest_) return;
      if (linked_.now() > until) violate("the watcher did not get the last result");
    }
  }

  std::int64_t results = 0;

 private:
  struct History {
    std::uint64_t length = 0;
    std::uint64_t digest = 0;
    friend bool operator==(const History&, const History&) = default;
  };

  static History history_in(const regions::Total& total) { return {total.completed(), total.cents()}; }

  void watch() {
    // Compilers evaluate arguments in different orders, so each draw is a statement.
    const std::uint64_t perimeter = linked_.below(3);
    const auto member = static_cast<std::uint32_t>(linked_.below(linked_.groups[group_].size()));
    connection_.open(member, perimeter, uses_websocket_);
    has_ended_ = false;
    has_result_ = false;
    owed_bytes_ = 0;
    const wire::Watch start{.position = position_, .credit_bytes = linked_.below(2) == 0 ? 1U : 1U << 20U};
    wire::FrameHeader header{.kind = wire::FrameKind::watch, .request = 1};
    std::string query = "/v1/office/0/GetBalance\n{}";
    if (!uses_websocket_) {
      header.message_type = message_id<regions::GetBalance>;
      header.actor_type = name_id(Office::name);
      query = payload_of<regions::GetBalance>(0U);
    }
    connection_.send(hello_frame({.capabilities = uses_websocket_ ? wire::capability_json : 0U}) +
                     frame(header, std::string(text_in(object_bytes(start))) + query));
  }

  void take_item(const std::string& payload) {
    wire::StreamItem item;
    std::memcpy(&item, payload.data(), sizeof item);
    if (item.position.time_ns < position_.time_ns && item.position.born < position_.born)
      violate("a position went back in time");
    position_ = item.position;
    if (item.kind != StreamItemKind::event) return;
    owed_bytes_ += static_cast<std::uint32_t>(payload.size());
    const History result = decode_result(std::string_view(payload).substr(sizeof item));
    if (has_result_ && result.length <= latest_->length) violate("a connection repeated a result, or went back");
    Results& seen = linked_.results[group_];
    seen.has_gone_back |= latest_ && result.length < latest_->length;
    if (result.length != 0) seen.told.note_view(result.digest);
    latest_ = result;
    has_result_ = true;
    ++results;
  }

  [[nodiscard]] History decode_result(std::string_view message) const {
    if (!uses_websocket_)
      return history_in(*Reply(0, message_id<regions::Total>, std::as_bytes(std::span(message))).as<regions::Total>());
    const nlohmann::json body = parse_json(message).at("body");
    return {std::stoull(body.at("completed").get<std::string>()), std::stoull(body.at("cents").get<std::string>())};
  }

  void violate(std::string text) {
    linked_.groups[group_].oracle().report_violation(invariant::live_queries_follow, std::move(text));
  }

  LinkedGroups& linked_;
  std::size_t group_;
  bool uses_websocket_;
  RawConnection connection_;
  StreamPosition position_;
  std::optional<History> latest_;
  std::uint32_t owed_bytes_ = 0;
  bool has_ended_ = false;
  bool has_result_ = false;  // On this connection.
};

}  // namespace lockstep::linked_groups
