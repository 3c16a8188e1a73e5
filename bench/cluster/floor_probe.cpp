// SPDX-License-Identifier: Apache-2.0
// What no cluster on this machine can be quicker than, one thing at a time: 128 bytes to another process and back over
// TCP on loopback, and 4 KiB written and synced (O_DIRECT, fdatasync) in a zero-filled file, as a journal's block is.
// Prints JSON, in us; with --machine, what machine this is instead.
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
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <string>
#include <string_view>

#include "base/clock.hpp"
#include "base/descriptor.hpp"
#include "base/histogram.hpp"
#include "bench/support/need.hpp"
#include "bench/support/regime.hpp"
#include "bench/support/report.hpp"
#include "journal/disk/posix_disk.hpp"

namespace lockstep::bench {
namespace {

constexpr std::size_t message_bytes = 128;
constexpr std::size_t block_bytes = 4096;
constexpr int pings = 3000;
constexpr int syncs = 1000;

using Message = std::array<char, message_bytes>;

void need_call(bool fine, const char* operation) {
  if (!fine) give_up(fmt::format("{}: {}", operation, std::strerror(errno)));
}

void set_no_delay(const Descriptor& socket) {
  const int on = 1;
  need_call(::setsockopt(socket.get(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0, "TCP_NODELAY");
}

/// False at the end of the stream.
bool receive_whole(const Descriptor& socket, Message& message) {
  const ssize_t got = ::recv(socket.get(), message.data(), message.size(), MSG_WAITALL);
  need_call(got >= 0, "recv");
  return got == static_cast<ssize_t>(message.size());
}

[[noreturn]] void echo(const Descriptor& listener) {
  const Descriptor peer(::accept4(listener.get(), nullptr, nullptr, SOCK_CLOEXEC));
  need_call(peer.is_open(), "accept");
  set_no_delay(peer);
  for (Message message{}; receive_whole(peer, message);)
    need_call(::send(peer.get(), message.data(), message.size(), MSG_NOSIGNAL) == message_bytes, "send");
  std::_Exit(0);
}

Histogram measure_round_trips() {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t length = sizeof address;
  auto* const at = reinterpret_cast<sockaddr*>(&address);
  const Descriptor listener(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  need_call(listener.is_open() && ::bind(listener.get(), at, length) == 0 && ::listen(listener.get(), 1) == 0 &&
                ::getsockname(listener.get(), at, &length) == 0,
            "listen");
  const pid_t child = ::fork();
  need_call(child >= 0, "fork");
  if (child == 0) echo(listener);
  Histogram times_ns;
  {
    const Descriptor socket(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    need_call(socket.is_open() && ::connect(socket.get(), at, length) == 0, "connect");
    set_no_delay(socket);
    SystemClock clock;
    Message message{};
    for (int i = 0; i < pings; ++i) {
      const std::int64_t began_ns = clock.steady_ns();
      need_call(::send(socket.get(), message.data(), message.size(), MSG_NOSIGNAL) == message_bytes, "send");
      if (!receive_whole(socket, message)) give_up("the echo ended early");
      times_ns.add(static_cast<std::uint64_t>(clock.steady_ns() - began_ns));
    }
  }
  need_call(::waitpid(child, nullptr, 0) == child, "waitpid");
  return times_ns;
}

Histogram measure_syncs(const std::string& directory) {
  const std::string path = fmt::format("{}/floor", directory);
  PosixDisk disk;
  const auto file = need(disk.open(path, OpenMode::create_direct));
  need(disk.zero_fill(file, std::uint64_t{syncs} * block_bytes));
  need(disk.sync(file));
  alignas(block_bytes) static std::array<char, block_bytes> block;
  block.fill('x');
  SystemClock clock;
  Histogram times_ns;
  for (int i = 0; i < syncs; ++i) {
    const std::int64_t began_ns = clock.steady_ns();
    const int fd = static_cast<int>(file);
    need_call(::pwrite(fd, block.data(), block.size(), static_cast<off_t>(i) * static_cast<off_t>(block_bytes)) ==
                  static_cast<ssize_t>(block_bytes),
              "pwrite");
    need_call(::fdatasync(fd) == 0, "fdatasync");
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
    return static_cast<double>(times_ns.percentile(percent)) / 1000;
  };
  fmt::print(
      "{{\"regime\":\"{}\",\"regime_ns\":{:.0f},\"round_trip\":{:.1f},\"round_trip_p99\":{:.1f},\"sync\":{:.1f},"
      "\"sync_p99\":{:.1f}}}\n",
      regime_name(cpus.regime), cpus.round_trip_ns, us(trips_ns, 50), us(trips_ns, 99), us(syncs_ns, 50),
      us(syncs_ns, 99));
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  if (argc != 2) lockstep::bench::give_up("usage: floor_probe --machine | floor_probe DIRECTORY");
  if (std::string_view(argv[1]) == "--machine")
    fmt::print("{}", lockstep::bench::describe_machine());
  else
    lockstep::bench::probe(argv[1]);
}
