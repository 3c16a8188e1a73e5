// SPDX-License-Identifier: Apache-2.0
#include "bench/cluster/peer_run.hpp"

#include <arpa/inet.h>
#include <fmt/format.h>
#include <netinet/tcp.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstring>
#include <ctime>
#include <vector>

#include "base/clock.hpp"
#include "base/descriptor.hpp"
#include "bench/support/need.hpp"

namespace lockstep::bench {
namespace {

[[noreturn]] void give_up_on(const char* operation) {
  give_up(fmt::format("{}: {}", operation, std::strerror(errno)));
}

/// Requests that are gathered before they are written, as runtime/load does.
constexpr int sends_per_flush = 32;
constexpr std::int64_t longest_wait_ns = 100'000'000;

struct Connection {
  Descriptor socket;
  std::unique_ptr<PeerSession> session;
  std::string output;                    ///< not written yet
  std::vector<std::int64_t> planned_ns;  ///< by slot
  std::vector<std::uint32_t> free_slots;
  std::uint64_t next_request = 0;
};

class PeerLoad {
 public:
  PeerLoad(const LoadOptions& options, const SessionFactory& factory)
      : options_(options), poll_(::epoll_create1(EPOLL_CLOEXEC)), connections_(options.connections) {
    if (!poll_.is_open()) give_up_on("epoll_create1");
    for (std::uint32_t i = 0; i < options.connections; ++i) open(i, factory);
  }

  LoadResult run() {
    start_ns_ = last_reply_ns_ = clock_.steady_ns();
    while (result_.replied < options_.requests) {
      const std::int64_t next_plan_ns = send_due();
      wait(next_plan_ns);
      if (result_.sent != result_.replied && clock_.steady_ns() - last_reply_ns_ > options_.reply_timeout_ns)
        give_up(fmt::format("no answer within {} s; {} of {} came", options_.reply_timeout_ns / 1'000'000'000,
                            result_.replied, options_.requests));
    }
    result_.elapsed_ns = last_reply_ns_ - start_ns_;
    return result_;
  }

 private:
  void open(std::uint32_t number, const SessionFactory& factory) {
    sockaddr_in address{};
    address.sin_family = AF_INET;
    address.sin_port = htons(options_.port);
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    Connection& connection = connections_[number];
    connection.socket.reset(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    const int fd = connection.socket.get();
    if (fd < 0) give_up_on("socket");
    if (::connect(fd, reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0) give_up_on("connect");
    const int on = 1;
    ::setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    epoll_event event{.events = EPOLLIN | EPOLLOUT | EPOLLET, .data = {.u32 = number}};
    if (::epoll_ctl(poll_.get(), EPOLL_CTL_ADD, fd, &event) != 0) give_up_on("epoll_ctl");
    connection.session = factory(number, connection.output);
    connection.planned_ns.resize(options_.depth);
    for (std::uint32_t slot = options_.depth; slot-- > 0;) connection.free_slots.push_back(slot);
    connection.next_request = number;
    write(connection);
  }

  /// Sends what is due; returns the next plan.
  std::int64_t send_due() {
    const std::int64_t now_ns = clock_.steady_ns();
    std::int64_t next_plan_ns = INT64_MAX;
    for (Connection& connection : connections_) {
      int gathered = 0;
      while (connection.next_request < options_.requests && !connection.free_slots.empty()) {
        const std::int64_t planned_ns = plan_ns(connection.next_request);
        if (planned_ns > now_ns) {
          next_plan_ns = std::min(next_plan_ns, planned_ns);
          break;
        }
        send(connection, options_.rate > 0 ? planned_ns : now_ns);
        if (++gathered % sends_per_flush == 0) write(connection);
      }
      write(connection);
    }
    return next_plan_ns;
  }

  [[nodiscard]] std::int64_t plan_ns(std::uint64_t number) const {
    return options_.rate > 0 ? start_ns_ + static_cast<std::int64_t>(static_cast<double>(number) * 1e9 / options_.rate)
                             : start_ns_;
  }

  void send(Connection& connection, std::int64_t timed_from_ns) {
    const std::uint32_t slot = connection.free_slots.back();
    connection.free_slots.pop_back();
    connection.planned_ns[slot] = timed_from_ns;
    connection.session->request(slot, connection.next_request, connection.output);
    connection.next_request += options_.connections;
    if (result_.sent++ == result_.replied) last_reply_ns_ = std::max(last_reply_ns_, timed_from_ns);
  }

  void write(Connection& connection) {
    while (!connection.output.empty()) {
      const ssize_t written = ::send(connection.socket.get(), connection.output.data(), connection.output.size(),
                                     MSG_NOSIGNAL | MSG_DONTWAIT);
      if (written < 0 && errno == EAGAIN) return;  // the edge that writing is possible again will come
      if (written < 0) give_up_on("send");
      connection.output.erase(0, static_cast<std::size_t>(written));
    }
  }

  void wait(std::int64_t until_ns) {
    const std::int64_t left_ns = std::clamp<std::int64_t>(until_ns - clock_.steady_ns(), 0, longest_wait_ns);
    const timespec timeout{0, left_ns};
    std::array<epoll_event, 256> events{};
    const int ready = ::epoll_pwait2(poll_.get(), events.data(), static_cast<int>(events.size()), &timeout, nullptr);
    if (ready < 0 && errno != EINTR) give_up_on("epoll_pwait2");
    for (int i = 0; i < ready; ++i) {
      Connection& connection = connections_[events[static_cast<std::size_t>(i)].data.u32];
      write(connection);
      read(connection);
    }
  }

  void read(Connection& connection) {
    while (true) {
      const ssize_t got = ::recv(connection.socket.get(), buffer_.data(), buffer_.size(), MSG_DONTWAIT);
      if (got < 0 && errno == EAGAIN) return;
      if (got < 0) give_up_on("recv");
      if (got == 0) give_up("the peer closed a connection");
      const std::int64_t now_ns = clock_.steady_ns();
      connection.session->receive(
          {buffer_.data(), static_cast<std::size_t>(got)},
          [&](std::uint32_t slot) {
            if (slot >= connection.planned_ns.size() || connection.planned_ns[slot] == 0)
              give_up("an answer came that nobody asked for");
            result_.latency_ns.add(static_cast<std::uint64_t>(now_ns - connection.planned_ns[slot]));
            connection.planned_ns[slot] = 0;
            connection.free_slots.push_back(slot);
            ++result_.replied;
            last_reply_ns_ = now_ns;
          },
          connection.output);
    }
  }

  LoadOptions options_;
  SystemClock clock_;
  Descriptor poll_;
  std::vector<Connection> connections_;
  std::array<char, 1U << 16U> buffer_{};
  std::int64_t start_ns_ = 0;
  std::int64_t last_reply_ns_ = 0;
  LoadResult result_;
};

}  // namespace

LoadResult run_peer_load(const LoadOptions& options, const SessionFactory& factory) {
  return std::make_unique<PeerLoad>(options, factory)->run();
}

}  // namespace lockstep::bench
