// SPDX-License-Identifier: Apache-2.0
// Measures the lower bound for commit latency on this machine: a 128-byte TCP round trip to another process on
// loopback, and a synced 4 KiB write (O_DIRECT, fdatasync) to a zero-filled file. Prints JSON in microseconds. With
// --machine, describes the machine instead.
//
// usage: floor_probe --machine | floor_probe DIRECTORY

#include <arpa/inet.h>
#include <fmt/format.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <cmath>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <string>
#include <string_view>

#include "base/clock.hpp"
#include "base/descriptor.hpp"
#include "base/histogram.hpp"
#include "base/json_text.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/rounds.hpp"
#include "journal/disk/posix_disk.hpp"

namespace lockstep::bench {
namespace {

constexpr std::size_t message_bytes = 128;
constexpr std::size_t block_bytes = 4096;
constexpr int pings = 3000;
constexpr int syncs = 1000;

using Message = std::array<char, message_bytes>;

void check_call(bool ok, const char* operation) {
  if (!ok) fatal(fmt::format("{}: {}", operation, std::strerror(errno)));
}

void set_no_delay(const Descriptor& socket) {
  const int on = 1;
  check_call(::setsockopt(socket.get(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0, "TCP_NODELAY");
}

/// Reads one complete message. Returns false if the peer closed the connection.
bool receive_whole(const Descriptor& socket, Message& message) {
  const ssize_t got = ::recv(socket.get(), message.data(), message.size(), MSG_WAITALL);
  check_call(got >= 0, "recv");
  return got == static_cast<ssize_t>(message.size());
}

[[noreturn]] void echo(const Descriptor& listener) {
  const Descriptor peer(::accept4(listener.get(), nullptr, nullptr, SOCK_CLOEXEC));
  check_call(peer.is_open(), "accept");
  set_no_delay(peer);
  for (Message message{}; receive_whole(peer, message);)
    check_call(::send(peer.get(), message.data(), message.size(), MSG_NOSIGNAL) == message_bytes, "send");
  std::_Exit(0);
}

Histogram measure_round_trips() {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t length = sizeof address;
  auto* const at = reinterpret_cast<sockaddr*>(&address);
  const Descriptor listener(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  check_call(listener.is_open() && ::bind(listener.get(), at, length) == 0 && ::listen(listener.get(), 1) == 0 &&
                 ::getsockname(listener.get(), at, &length) == 0,
             "listen");
  const pid_t child = ::fork();
  check_call(child >= 0, "fork");
  if (child == 0) echo(listener);
  Histogram times_ns;
  {
    const Descriptor socket(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    check_call(socket.is_open() && ::connect(socket.get(), at, length) == 0, "connect");
    set_no_delay(socket);
    SystemClock clock;
    Message message{};
    for (int i = 0; i < pings; ++i) {
      const std::int64_t began_ns = clock.steady_ns();
      check_call(::send(socket.get(), message.data(), message.size(), MSG_NOSIGNAL) == message_bytes, "send");
      if (!receive_whole(socket, message)) fatal("the echo process closed the connection");
      times_ns.add(static_cast<std::uint64_t>(clock.steady_ns() - began_ns));
    }
  }
  check_call(::waitpid(child, nullptr, 0) == child, "waitpid");
  return times_ns;
}

Histogram measure_syncs(const std::string& directory) {
  const std::string path = fmt::format("{}/floor", directory);
  PosixDisk disk;
  const auto file = or_exit(disk.open(path, OpenMode::create_direct));
  or_exit(disk.allocate(file, std::uint64_t{syncs} * block_bytes));
  or_exit(disk.write_zeros(file, 0, std::uint64_t{syncs} * block_bytes));
  or_exit(disk.sync(file));
  alignas(block_bytes) static std::array<char, block_bytes> block;
  block.fill('x');
  SystemClock clock;
  Histogram times_ns;
  for (int i = 0; i < syncs; ++i) {
    const std::int64_t began_ns = clock.steady_ns();
    const int fd = static_cast<int>(file);
    check_call(::pwrite(fd, block.data(), block.size(), static_cast<off_t>(i) * static_cast<off_t>(block_bytes)) ==
                   static_cast<ssize_t>(block_bytes),
               "pwrite");
    check_call(::fdatasync(fd) == 0, "fdatasync");
    times_ns.add(static_cast<std::uint64_t>(clock.steady_ns() - began_ns));
  }
  std::filesystem::remove(path);
  return times_ns;
}

void probe(const std::string& directory) {
  const Probe cpus = probe_regime();
  const Histogram trips_ns = measure_round_trips();
  const Histogram syncs_ns = measure_syncs(directory);
  const auto us = [](const Histogram& times_ns, double percent) {
    return std::round(static_cast<double>(times_ns.percentile(percent)) / 100) / 10;
  };
  fmt::print("{}\n", json_object_text({{"regime", regime_name(cpus.regime)},
                                       {"regime_ns", std::lround(cpus.round_trip_ns)},
                                       {"round_trip", us(trips_ns, 50)},
                                       {"round_trip_p99", us(trips_ns, 99)},
                                       {"sync", us(syncs_ns, 50)},
                                       {"sync_p99", us(syncs_ns, 99)}}));
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  if (argc != 2) lockstep::bench::fatal("usage: floor_probe --machine | floor_probe DIRECTORY");
  if (std::string_view(argv[1]) == "--machine")
    fmt::print("{}", lockstep::bench::describe_machine());
  else
    lockstep::bench::probe(argv[1]);
}
