// SPDX-License-Identifier: Apache-2.0
#include "tests/fuzz/hostile.hpp"

#include <cstring>
#include <memory>
#include <string>
#include <string_view>

#include "examples/kv/redis/testing/bank_resp.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/testing/perimeter_fixture.hpp"

namespace lockstep::testing {
namespace {

enum class Port { native, resp };

/// The node under attack, reused for all fuzz inputs. It also serves one well-behaved client per protocol. Its size and
/// connection limits are small so that inputs often reach them.
class ClientVictim {
 public:
  ClientVictim() : fixture_(options()) {
    listen_for_resp(fixture_.perimeter);
    native_ = fixture_.connect_client();
    resp_ = fixture_.network.connect(1);
  }

  void attack(Port port, std::string_view bytes, std::size_t chunk_bytes) {
    FakeNetwork& network = fixture_.network;
    const auto attacker = network.connect(port == Port::native ? 0 : 1);
    network.set_chunk_bytes(chunk_bytes);
    network.client_sends(attacker, bytes);
    settle();
    const std::string read = network.client_reads(attacker);
    if (port == Port::native)
      (void)frames_of(read);
    else
      LOCKSTEP_ASSERT(read.empty() || read.ends_with("\r\n"), "RESP output must end with CRLF");
    network.set_chunk_bytes(SIZE_MAX);
    network.client_closes(attacker);
    settle();
    LOCKSTEP_ASSERT(network.open_count() == 2, "the node must close the connection after the fuzz client disconnects");
    check_others();
  }

 private:
  static PerimeterFixture::Options options() {
    PerimeterFixture::Options made;
    made.pool = {.buffers = 4, .max_batch_bytes = 8192, .executors = 1, .last_index = 0};
    made.perimeter.max_payload_bytes = 2048;
    made.perimeter.shares.slots.max_connections = 4;
    made.perimeter.max_output_bytes = 1U << 18;
    made.perimeter.codec.max_in_flight = 32;
    return made;
  }

  /// Polls until the node is idle.
  void settle() {
    for (int idle = 0; idle != 2;) {
      int done = fixture_.poll();
      done += fixture_.execute();  // Also validates each batch.
      done += fixture_.execute_queries();
      fixture_.steady_ns += 1;
      idle = done == 0 ? idle + 1 : 0;
    }
  }

  void check_others() {
    ++requests_;
    const auto amount = static_cast<std::int64_t>(requests_);
    fixture_.network.client_sends(native_, deposit_frame(requests_, 3, amount));
    fixture_.network.client_sends(resp_, "DEPOSIT 3 " + std::to_string(amount) + "\r\n");
    settle();
    const auto replies = fixture_.read(native_);
    LOCKSTEP_ASSERT(replies.size() == 1 && replies[0].header.kind == wire::FrameKind::reply &&
                        replies[0].header.request == requests_ &&
                        replies[0].payload == payload_of<Deposit>(std::uint64_t{3}, amount),
                    "the well-behaved native client must get the correct reply");
    LOCKSTEP_ASSERT(fixture_.network.client_reads(resp_) == ":" + std::to_string(amount) + "\r\n",
                    "the well-behaved RESP client must get the correct reply");
  }

  PerimeterFixture fixture_;
  io::ConnectionId native_{};
  io::ConnectionId resp_{};
  std::uint64_t requests_ = 0;
};

ClientVictim& client_victim() {
  static const auto the_victim = std::make_unique<ClientVictim>();
  return *the_victim;
}

std::string_view text_of(std::span<const std::uint8_t> bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

/// Overwrites bytes of `valid` using the (offset, value) pairs in `patches`, so the fuzzer starts from valid input.
std::string patched(std::string valid, std::span<const std::uint8_t> patches) {
  for (std::size_t i = 0; i + 1 < patches.size(); i += 2)
    valid[patches[i] % valid.size()] = static_cast<char>(patches[i + 1]);
  return valid;
}

std::size_t chunk_of(std::uint8_t control) {
  return control < 128 ? SIZE_MAX : 1 + std::size_t{3} * (control & 126U);
}

std::uint64_t sum_of(std::string_view text) {
  std::uint64_t sum = 0;
  for (const char c : text) sum += static_cast<std::uint8_t>(c);
  return sum;
}

std::uint64_t read_all(const Order& order) {
  std::uint64_t sum =
      order.id() + static_cast<std::uint64_t>(order.amount()) + order.small() + (order.urgent() ? 1 : 0);
  if (order.memo() != nullptr) sum += sum_of(order.memo()->string_view());
  if (order.legs() != nullptr)
    for (const Leg* leg : *order.legs()) sum += leg->account();
  if (order.levels() != nullptr)
    for (const Level* level : *order.levels()) sum += level->size();
  if (order.numbers() != nullptr)
    for (const std::uint32_t number : *order.numbers()) sum += number;
  if (order.best() != nullptr) sum += order.best()->size();
  if (order.first() != nullptr) sum += order.first()->account();
  if (order.names() != nullptr)
    for (const flatbuffers::String* name : *order.names()) sum += sum_of(name->string_view());
  return sum;
}

std::uint64_t depth_of(const Node& node) {
  std::uint64_t depth = 0;
  for (const Node* at = &node; at != nullptr; at = at->left() != nullptr ? at->left() : at->right()) ++depth;
  return depth;
}

}  // namespace

void drive_native(std::span<const std::uint8_t> input) {
  if (input.empty()) return;
  static const std::string valid =
      deposit_frame(1) +
      message_frame<GetBalance>(wire::FrameKind::query, 2, 1, payload_of<GetBalance>(std::uint64_t{7})) +
      deposit_frame(3, 2);
  std::string bytes = (input[0] & 1U) != 0 ? hello_frame() : std::string();
  bytes += (input[0] & 2U) != 0 ? patched(valid, input.subspan(1)) : text_of(input.subspan(1));
  client_victim().attack(Port::native, bytes, chunk_of(input[0]));
}

void drive_resp(std::span<const std::uint8_t> input) {
  if (input.empty()) return;
  static const std::string valid =
      "*3\r\n$7\r\nDEPOSIT\r\n$1\r\n1\r\n$2\r\n10\r\nECHO \"a\\x41\" \r\n*2\r\n$3\r\nBIG\r\n$3\r\n300\r\nPING\r\n";
  const auto rest = input.subspan(1);
  client_victim().attack(Port::resp, (input[0] & 2U) != 0 ? patched(valid, rest) : std::string(text_of(rest)),
                         chunk_of(input[0]));
}

void drive_verify(std::span<const std::uint8_t> input) {
  // Allocate the exact size so that sanitizers detect overreads.
  static_assert(__STDCPP_DEFAULT_NEW_ALIGNMENT__ >= 16);
  const auto aligned = std::make_unique_for_overwrite<std::byte[]>(input.size());
  if (!input.empty()) std::memcpy(aligned.get(), input.data(), input.size());
  const std::span<const std::byte> payload(aligned.get(), input.size());
  volatile std::uint64_t sink = 0;
  if (verify<Order>(payload)) sink = read_all(decode<Order>(payload.data()));
  if (verify<Node>(payload)) sink = depth_of(decode<Node>(payload.data()));
  if (verify<Bump>(payload)) sink = static_cast<std::uint64_t>(decode<Bump>(payload.data()).amount());
  (void)sink;
}

}  // namespace lockstep::testing
