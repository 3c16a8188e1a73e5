// SPDX-License-Identifier: Apache-2.0
#include "base/ipc_channel.hpp"

#include <doctest/doctest.h>
#include <sys/socket.h>

#include <array>
#include <cstring>
#include <random>
#include <vector>

#include "base/descriptor.hpp"
#include "base/testing/results.hpp"
#include "journal/testing/golden.hpp"

namespace lockstep::ipc_channel_test {

struct Pair {
  static std::array<Descriptor, 2> connect() {
    int ends[2] = {};
    REQUIRE(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, ends) == 0);
    return {Descriptor(ends[0]), Descriptor(ends[1])};
  }
  std::array<Descriptor, 2> sockets = connect();
  IpcChannel node = must(IpcChannel::offer(sockets[0].get()));
  IpcChannel client = must(IpcChannel::accept(sockets[1].get())).value();
};

TEST_CASE("the header of the shared memory matches its golden file") {
  alignas(IpcHeader) std::byte bytes[sizeof(IpcHeader)] = {};
  const IpcHeader header;
  std::memcpy(bytes, &header, 16);
  CHECK(dump(bytes) == golden("runtime/io/testing/ipc_header.hex", bytes));
}

TEST_CASE("bytes cross the shared rings in order, in pieces of any size") {
  Pair pair;
  std::mt19937 random(1);
  std::vector<std::byte> sent(10 * IpcChannel::ring_bytes), received(sent.size());
  for (std::byte& each : sent) each = static_cast<std::byte>(random());
  const auto piece = [&](std::span<std::byte> all, std::size_t at) {
    return all.subspan(at, std::min<std::size_t>(all.size() - at, random() % (2 * IpcChannel::ring_bytes)));
  };
  for (std::size_t written = 0, read = 0; read != sent.size(); read += pair.node.read(piece(received, read)))
    written += pair.client.write(piece(sent, written));
  CHECK(received == sent);
  CHECK(pair.client.read(received) == 0);
}

TEST_CASE("an end is woken once, and only for what it waits for") {
  Pair pair;
  std::byte one[1] = {};
  REQUIRE(pair.client.write(one) == 1);
  CHECK_FALSE(pair.client.take_wakeup());
  CHECK(pair.client.request_wakeup(IpcHeader::wake_on_input));
  CHECK_FALSE(pair.client.request_wakeup(IpcHeader::wake_on_input));
  REQUIRE(pair.node.read(one) == 1);
  CHECK_FALSE(pair.node.take_wakeup());
  for (const bool is_first : {true, false}) {
    REQUIRE(pair.node.write(one) == 1);
    CHECK(pair.node.take_wakeup() == is_first);
  }
  CHECK(pair.node.request_wakeup(IpcHeader::wake_on_space));
  REQUIRE(pair.client.read(one) == 1);
  CHECK(pair.client.take_wakeup());
}

}  // namespace lockstep::ipc_channel_test
