// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PeerFabric simulates TCP between cluster nodes, in one process and in simulated time. Each chunk arrives after a
/// seeded random delay. A partition holds back data, connection attempts and close notifications. Connections can also
/// be reset mid-frame, left half-open, stalled or backpressured. A live connection never loses, duplicates or reorders
/// bytes, but data on an old connection may arrive late or never. Single-threaded.

#include <algorithm>
#include <cstdint>
#include <deque>
#include <list>
#include <map>
#include <memory>
#include <random>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.hpp"
#include "runtime/io/network.hpp"

namespace lockstep::testing {

class PeerFabric {
 public:
  using Node = std::uint32_t;

  PeerFabric(ManualClock& clock, std::uint64_t seed) : clock_(clock), random_(seed) {}

  /// Returns the network of a starting node that listens at `address`.
  io::Network& plug_in(Node node, const std::string& address) {
    addresses_[address] = node;
    return *(ports_[node] = std::make_unique<Port>(*this, node));
  }
  /// Closes the connections of a crashed node. Peers are optionally left unaware, as after a power failure.
  void unplug(Node node, bool notify_peers = true) {
    for (Line& line : lines_)
      for (int side : {0, 1})
        if (End& other = line.ends[1 - side]; line.ends[side].node == node) {
          // A crashed node cannot retransmit data held back by a partition.
          if (is_cut(node, other.node)) other.inbox.clear();
          hang_up(line, side, notify_peers);
        }
    ports_.erase(node);
  }
  /// Blocks traffic in one direction.
  void cut(Node from, Node to) { cuts_.insert({from, to}); }
  void heal() { cuts_.clear(); }
  /// Resets a random connection on both sides, or on one side without notifying the other.
  void reset_one() {
    if (lines_.empty()) return;
    auto line = std::next(lines_.begin(), static_cast<std::ptrdiff_t>(random_() % lines_.size()));
    const std::uint64_t unaware_side = random_() % 3;
    for (std::uint64_t side : {0U, 1U})
      if (unaware_side != side) line->ends[side].peer_gone = true;
  }
  /// Like reset_one(), but also truncates the in-flight data at a random byte.
  void tear_one() {
    if (lines_.empty()) return;
    auto line = std::next(lines_.begin(), static_cast<std::ptrdiff_t>(random_() % lines_.size()));
    const std::uint64_t unaware_side = random_() % 3;
    for (std::uint64_t side : {0U, 1U}) {
      End& end = line->ends[side];
      if (!end.inbox.empty()) {
        end.inbox.resize(1 + random_() % end.inbox.size());
        std::string& last = end.inbox.back().bytes;
        last.resize(random_() % (last.size() + 1));
        if (last.empty()) end.inbox.pop_back();
      }
      end.drops_input = true;
      if (unaware_side != side) end.peer_gone = true;
    }
  }
  /// Stalls delivery at one end of a random connection.
  void stall_one(std::int64_t for_ns) {
    if (lines_.empty()) return;
    auto line = std::next(lines_.begin(), static_cast<std::ptrdiff_t>(random_() % lines_.size()));
    line->ends[random_() % 2].stalled_until_ns = clock_.steady_ns() + for_ns;
  }
  void set_delay_us(std::uint64_t limit) { delay_us_ = limit; }
  /// Sets the receive window. A send does not complete while more than this many bytes are undelivered.
  void set_window_bytes(std::size_t limit) { window_bytes_ = limit; }
  [[nodiscard]] std::uint64_t bytes() const { return bytes_; }

 private:
  struct Chunk {
    std::int64_t at_ns = 0;
    std::string bytes;
  };
  struct End {
    Node node = 0;
    io::ConnectionId id{};
    std::deque<Chunk> inbox;
    std::int64_t announce_at_ns = 0;
    bool announced = false;
    bool open = true;
    bool sent = false;
    bool closing = false;      ///< Closed locally.
    bool peer_gone = false;    ///< Closed by the peer.
    bool drops_input = false;  ///< New incoming data is dropped.
    std::size_t inbox_bytes = 0;
    std::int64_t stalled_until_ns = 0;
  };
  struct Line {
    End ends[2];  ///< ends[0] is the dialer.
  };

  class Port final : public io::Network {
   public:
    Port(PeerFabric& fabric, Node node) : fabric_(fabric), node_(node) {}
    Result<io::Endpoint> listen(const io::Endpoint& at) override { return at; }
    Result<io::ConnectionId> connect(const io::Endpoint& to) override { return fabric_.connect(node_, to); }
    void stop_listening() override {}
    std::span<const io::NetworkEvent> poll() override {
      fabric_.poll(node_, events_, data_);
      return events_;
    }
    void send(io::ConnectionId id, std::span<const std::byte> bytes) override { fabric_.send(node_, id, bytes); }
    void pause(io::ConnectionId) override {}
    void resume(io::ConnectionId) override {}
    void close(io::ConnectionId id) override {
      fabric_.with_end(node_, id, [](Line&, End& end, End&) { end.closing = true; });
    }

   private:
    PeerFabric& fabric_;
    Node node_;
    std::vector<io::NetworkEvent> events_;
    std::deque<std::string> data_;
  };

  [[nodiscard]] std::int64_t arrival_ns() {
    return clock_.steady_ns() + 1000 * static_cast<std::int64_t>(20 + random_() % delay_us_);
  }
  [[nodiscard]] bool is_cut(Node from, Node to) const { return cuts_.contains({from, to}); }

  template <class Use>
  void with_end(Node node, io::ConnectionId id, Use use) {
    for (Line& line : lines_)
      for (int side : {0, 1})
        if (End& end = line.ends[side]; end.node == node && end.id == id && end.open)
          use(line, end, line.ends[1 - side]);
  }

  Result<io::ConnectionId> connect(Node from, const io::Endpoint& to) {
    Line& line = lines_.emplace_back();
    for (int side : {0, 1}) {
      line.ends[side].node = side == 0 ? from : addresses_[to.text()];
      line.ends[side].id = io::ConnectionId{++last_id_};
    }
    line.ends[1].announce_at_ns = arrival_ns();
    line.ends[0].announce_at_ns = INT64_MAX;  // Set when the other side accepts.
    return line.ends[0].id;
  }
  void send(Node from, io::ConnectionId id, std::span<const std::byte> bytes) {
    with_end(from, id, [&](Line&, End& end, End& other) {
      end.sent = true;
      bytes_ += bytes.size();
      std::int64_t at_ns = arrival_ns();
      if (other.drops_input || !other.open) return;
      if (!other.inbox.empty()) at_ns = std::max(at_ns, other.inbox.back().at_ns);
      other.inbox_bytes += bytes.size();
      const std::string_view text(reinterpret_cast<const char*>(bytes.data()), bytes.size());
      // Split at a random byte to exercise frame reassembly.
      const std::size_t first = text.size() < 2 ? text.size() : 1 + random_() % (text.size() - 1);
      other.inbox.push_back({at_ns, std::string(text.substr(0, first))});
      if (first != text.size()) other.inbox.push_back({at_ns, std::string(text.substr(first))});
    });
  }
  static void hang_up(Line& line, int side, bool notify_peer = true) {
    line.ends[side].open = false;
    if (notify_peer) line.ends[1 - side].peer_gone = true;
  }

  void poll(Node node, std::vector<io::NetworkEvent>& events, std::deque<std::string>& data) {
    events.clear();
    data.clear();
    for (Line& line : lines_)
      for (int side : {0, 1})
        if (line.ends[side].node == node && line.ends[side].open) poll_end(line, side, events, data);
    std::erase_if(lines_, [](const Line& line) { return !line.ends[0].open && !line.ends[1].open; });
  }
  void poll_end(Line& line, int side, std::vector<io::NetworkEvent>& events, std::deque<std::string>& data) {
    End& end = line.ends[side];
    End& other = line.ends[1 - side];
    const auto push = [&](io::NetworkEventKind kind, std::span<const std::byte> bytes = {}) {
      events.push_back({.kind = kind, .connection = end.id, .data = bytes});
    };
    if (end.closing) {
      push(io::NetworkEventKind::closed);
      return hang_up(line, side);
    }
    if (end.sent && (!other.open || other.drops_input || other.inbox_bytes <= window_bytes_)) {
      end.sent = false;
      push(io::NetworkEventKind::sent);
    }
    const std::int64_t now_ns = clock_.steady_ns();
    if (is_cut(other.node, end.node) || now_ns < end.stalled_until_ns) return;
    if (side == 0 && !end.announced && !ports_.contains(other.node)) other.open = false, end.peer_gone = true;
    if (!end.announced && end.announce_at_ns <= now_ns) {
      end.announced = true;
      push(side == 0 ? io::NetworkEventKind::connected : io::NetworkEventKind::accepted);
      if (side == 1) other.announce_at_ns = arrival_ns();
    }
    for (; end.announced && !end.inbox.empty() && end.inbox.front().at_ns <= now_ns; end.inbox.pop_front()) {
      const std::string& bytes = data.emplace_back(std::move(end.inbox.front().bytes));
      end.inbox_bytes -= std::min(end.inbox_bytes, bytes.size());
      push(io::NetworkEventKind::received, std::as_bytes(std::span(bytes)));
    }
    if (end.peer_gone && end.inbox.empty()) {
      push(io::NetworkEventKind::closed);
      end.open = false;
    }
  }

  ManualClock& clock_;
  std::mt19937_64 random_;
  std::map<std::string, Node> addresses_;
  std::map<Node, std::unique_ptr<Port>> ports_;
  std::list<Line> lines_;
  std::set<std::pair<Node, Node>> cuts_;
  std::uint64_t delay_us_ = 300;
  std::size_t window_bytes_ = 1U << 20U;
  std::uint64_t last_id_ = 0;
  std::uint64_t bytes_ = 0;
};

}  // namespace lockstep::testing
