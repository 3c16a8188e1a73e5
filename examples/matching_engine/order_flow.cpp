// SPDX-License-Identifier: Apache-2.0
#include "order_flow.hpp"

namespace matching {
namespace {

// The generated order flow consists of blocks of 40 messages, and each block is shuffled. A message's position in its
// block before shuffling (its slot) decides what the message does:
//   0 … 16   enter an order that lasts lifetimes[slot] blocks
//   17 … 33  cancel the order entered by (slot - 17) at the end of its lifetime
//   34, 35   reduce the order entered by reduced_slots[slot - 34] halfway through its lifetime
//   36 … 39  enter a marketable order
constexpr std::uint64_t block_messages = 40;
constexpr std::uint64_t limit_slots = 17;
constexpr std::uint64_t first_reduce_slot = 2 * limit_slots;
constexpr std::uint64_t first_marketable_slot = first_reduce_slot + 2;
constexpr std::uint64_t lifetimes[limit_slots] = {3, 3, 4, 4, 5, 6, 8, 10, 14, 20, 30, 50, 90, 160, 300, 600, 1200};
constexpr std::uint64_t reduced_slots[2] = {8, 12};

/// Each block of 40 messages is shuffled by (position × stride + shift) mod 40, so strides must be coprime to 40.
constexpr std::uint64_t strides[16] = {1, 3, 7, 9, 11, 13, 17, 19, 21, 23, 27, 29, 31, 33, 37, 39};

/// One component of the mid price: a random value every `period` messages, linearly interpolated.
struct Wave {
  std::uint64_t period;
  std::int64_t height_steps;
};
constexpr Wave waves[] = {{65'536, 300}, {8'192, 60}, {1'024, 15}, {64, 3}};
constexpr std::int64_t mean_price = 1'000'000;

/// Independent random number streams.
enum Stream : std::uint64_t { shuffle_stream = 0, account_stream = 1, order_stream = 2, first_wave_stream = 3 };

/// Draws several small numbers from 64 random bits. Bounds are far below 2^16, so the modulo bias is negligible.
class RandomBits {
 public:
  explicit RandomBits(std::uint64_t bits) : bits_(bits) {}
  std::uint64_t below(std::uint64_t bound) {
    const std::uint64_t value = bits_ % bound;
    bits_ /= bound;
    return value;
  }

 private:
  std::uint64_t bits_;
};

std::int64_t signed_of(std::uint64_t value) {
  return static_cast<std::int64_t>(value);
}

}  // namespace

/// Uses the SplitMix64 mixer: https://prng.di.unimi.it/splitmix64.c.
std::uint64_t OrderFlow::random_bits(std::uint64_t stream, std::uint64_t at) const {
  std::uint64_t mixed = seed_ ^ stream * 0xD1B54A32D192ED03ULL;
  for (const std::uint64_t word : {at, stream}) {
    mixed += word + 0x9E3779B97F4A7C15ULL;
    mixed = (mixed ^ mixed >> 30) * 0xBF58476D1CE4E5B9ULL;
    mixed = (mixed ^ mixed >> 27) * 0x94D049BB133111EBULL;
    mixed ^= mixed >> 31;
  }
  return mixed;
}

std::int64_t OrderFlow::mid_price_at(std::uint64_t index) const {
  std::int64_t steps = 0;
  std::uint64_t stream = first_wave_stream;
  for (const auto& [period, height] : waves) {
    const auto drawn = [&](std::uint64_t at) {
      return signed_of(random_bits(stream, at) % static_cast<std::uint64_t>(2 * height + 1)) - height;
    };
    const std::int64_t passed = signed_of(index % period);
    const std::int64_t left = signed_of(period) - passed;
    steps += (drawn(index / period) * left + drawn(index / period + 1) * passed) / signed_of(period);
    ++stream;
  }
  return mean_price + steps * price_step;
}

OrderKey OrderFlow::key_of(std::uint64_t number) const {
  constexpr std::uint64_t accounts = 1'000;
  return {1 + random_bits(account_stream, number) % accounts, number + 1};
}

Entry OrderFlow::limit_order(std::uint64_t block, std::uint64_t slot) const {
  const std::uint64_t number = block * block_messages + slot;
  RandomBits random(random_bits(order_stream, number));
  const Side side = random.below(2) == 0 ? Side::Buy : Side::Sell;
  const std::int64_t away = signed_of(1 + random.below(2 + slot * slot)) * price_step;
  const std::int64_t price = mid_price_at(number) + (side == Side::Buy ? -away : away);
  const std::uint64_t quantity = random.below(4) == 0 ? 1 + random.below(99) : 100 * (1 + random.below(5));
  return {key_of(number), side, OrderKind::Limit, Price::of_units(price), static_cast<std::uint32_t>(quantity)};
}

Entry OrderFlow::marketable_order(std::uint64_t block, std::uint64_t slot) const {
  constexpr OrderKind kinds[8] = {OrderKind::Market,
                                  OrderKind::FillOrKill,
                                  OrderKind::ImmediateOrCancel,
                                  OrderKind::ImmediateOrCancel,
                                  OrderKind::ImmediateOrCancel,
                                  OrderKind::ImmediateOrCancel,
                                  OrderKind::ImmediateOrCancel,
                                  OrderKind::ImmediateOrCancel};
  constexpr std::int64_t reach = 8 * price_step;
  const std::uint64_t number = block * block_messages + slot;
  RandomBits random(random_bits(order_stream, number));
  const Side side = random.below(2) == 0 ? Side::Buy : Side::Sell;
  const std::int64_t price = mid_price_at(number) + (side == Side::Buy ? reach : -reach);
  const OrderKind kind = kinds[random.below(8)];
  return {key_of(number), side, kind, Price::of_units(price), static_cast<std::uint32_t>(10 + random.below(140))};
}

BookMessage OrderFlow::at(std::uint64_t index) const {
  using Kind = BookMessage::Kind;
  const std::uint64_t block = index / block_messages;
  RandomBits shuffle(random_bits(shuffle_stream, block));
  const std::uint64_t stride = strides[shuffle.below(16)];
  const std::uint64_t slot = (index % block_messages * stride + shuffle.below(block_messages)) % block_messages;
  if (slot < limit_slots) return {Kind::enter, limit_order(block, slot)};
  if (slot >= first_marketable_slot) return {Kind::enter, marketable_order(block, slot)};
  const bool reduces = slot >= first_reduce_slot;
  const std::uint64_t target = reduces ? reduced_slots[slot - first_reduce_slot] : slot - limit_slots;
  const std::uint64_t age = reduces ? lifetimes[target] / 2 : lifetimes[target];
  // Early in the stream, the subtraction underflows and gives an unknown order id, which the book rejects.
  const OrderKey key = key_of(block * block_messages + target - age * block_messages);
  return {reduces ? Kind::reduce : Kind::cancel, {.key = key}, reduces ? 10U : 0U};
}

}  // namespace matching
