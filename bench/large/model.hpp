// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Generates the rows and the transactions of TATP (Telecom Application Transaction Processing Benchmark Description,
/// version 1.0), and predicts each reply. It shares no code with the actors. Unlike in that description, an
/// UpdateSubscriberData that finds no facility changes nothing.

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <initializer_list>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

#include "test_kit/explore/random.hpp"

namespace tatp::model {

using Byte = std::uint8_t;

struct Access {
  Byte type;
  Byte data1;
  Byte data2;
  std::string data3;
  std::string data4;
};

struct Facility {
  Byte type;
  bool is_active;
  Byte error_control;
  Byte data_a;
  std::string data_b;
};

struct Forwarding {
  Byte type;
  Byte start_hour;
  Byte end_hour;
  std::string destination;
};

struct Subscriber {
  std::uint64_t id = 0;
  std::string number;
  std::array<Byte, 30> attributes = {};
  std::uint32_t msc_location = 0;
  std::uint32_t vlr_location = 0;
  std::vector<Access> accesses;
  std::vector<Facility> facilities;
  std::vector<Forwarding> forwardings;  ///< Those of one type are in the order of their start.
};

enum class Kind {
  get_subscriber_data,
  get_new_destination,
  get_access_data,
  update_subscriber_data,
  update_location,
  insert_call_forwarding,
  delete_call_forwarding
};
/// The share of each Kind in the mix.
inline constexpr std::array<std::uint64_t, 7> mix_percent = {35, 10, 35, 2, 14, 2, 2};

/// The arguments of a transaction. Each kind uses some of them.
struct Input {
  Kind kind;
  std::uint64_t id;
  Byte type;
  Byte start_hour;
  Byte end_hour;
  bool bit;
  Byte data_a;
  std::uint32_t vlr_location;
  std::string destination;
};

inline std::string phone_number(std::uint64_t id) {
  return fmt::format("{:015}", id);
}

/// Its results depend only on their arguments, so a client can continue the work of an earlier one.
class Generator {
 public:
  /// Returns the initial rows of a subscriber. IDs start at 1.
  static Subscriber subscriber(std::uint64_t id) { return Generator({1, id}).make_subscriber(id); }
  /// Returns the transaction at `index` of the mix.
  static Input input(std::uint64_t index, std::uint64_t subscribers) {
    return Generator({2, index}).make_input(subscribers);
  }

 private:
  explicit Generator(std::initializer_list<std::uint64_t> seed) : random_(lockstep::explore::hash_of(seed)) {}

  Subscriber make_subscriber(std::uint64_t id) {
    Subscriber made;
    made.id = id;
    made.number = phone_number(id);
    constexpr std::array<unsigned, 3> highest_attribute = {1, 15, 255};
    for (std::size_t i = 0; i != made.attributes.size(); ++i) made.attributes[i] = byte(0, highest_attribute[i / 10]);
    made.msc_location = location();
    made.vlr_location = location();
    for (const Byte type : some_of({1, 2, 3, 4}, 1))
      made.accesses.push_back({type, byte(), byte(), text(3, 'A', 'Z'), text(5, 'A', 'Z')});
    for (const Byte type : some_of({1, 2, 3, 4}, 1)) {
      made.facilities.push_back({type, random_.percent(85), byte(), byte(), text(5, 'A', 'Z')});
      for (const Byte hour : some_of({0, 8, 16}, 0))
        made.forwardings.push_back({type, hour, byte(hour + 1U, hour + 8U), text(15, '0', '9')});
    }
    return made;
  }

  Input make_input(std::uint64_t subscribers) {
    std::size_t kind = 0;
    for (std::uint64_t rest = random_.below(100); rest >= mix_percent[kind]; ++kind) rest -= mix_percent[kind];
    return {.kind = static_cast<Kind>(kind),
            .id = skewed_id(subscribers),
            .type = byte(1, 4),
            .start_hour = random_.one_of<Byte>({0, 8, 16}),
            .end_hour = byte(1, 24),
            .bit = random_.percent(50),
            .data_a = byte(),
            .vlr_location = location(),
            .destination = text(15, '0', '9')};
  }

  /// Returns NURand(A, 1, subscribers), where A has `bits` bits.
  std::uint64_t skewed_id(std::uint64_t subscribers) {
    unsigned bits = 16;
    if (subscribers > 1'000'000) bits = 20;
    if (subscribers > 10'000'000) bits = 21;
    const std::uint64_t uniform = 1 + random_.below(subscribers);
    return 1 + (uniform | random_.below(1U << bits)) % subscribers;
  }
  /// Returns at least `fewest` of the values, in their order. Each count is equally likely.
  std::vector<Byte> some_of(std::vector<Byte> values, std::size_t fewest) {
    for (std::uint64_t dropped = random_.below(values.size() - fewest + 1); dropped != 0; --dropped)
      values.erase(values.begin() + static_cast<std::ptrdiff_t>(random_.below(values.size())));
    return values;
  }
  std::string text(std::size_t length, Byte first, Byte last) {
    std::string result(length, ' ');
    for (char& each : result) each = static_cast<char>(byte(first, last));
    return result;
  }
  Byte byte(unsigned lowest = 0, unsigned highest = 255) {
    return static_cast<Byte>(lowest + random_.below(highest - lowest + 1));
  }
  std::uint32_t location() { return static_cast<std::uint32_t>(1 + random_.below(UINT32_MAX)); }

  lockstep::explore::Random random_;
};

/// Holds the subscribers that transactions have used, and generates the others on demand.
class Database {
 public:
  /// Runs a transaction. Returns the fields of its reply as text, the reason of its refusal, or "done".
  std::string execute(const Input& in) {
    Subscriber& subscriber = used_[in.id];
    if (subscriber.id == 0) subscriber = Generator::subscriber(in.id);
    const auto facility = std::ranges::find(subscriber.facilities, in.type, &Facility::type);
    const bool has_facility = facility != subscriber.facilities.end();
    const auto has_key = [&](const Forwarding& row) { return row.type == in.type && row.start_hour == in.start_hour; };
    switch (in.kind) {
      case Kind::get_subscriber_data:
        return fmt::format("{} {} {} {}", subscriber.number, fmt::join(subscriber.attributes, ","),
                           subscriber.msc_location, subscriber.vlr_location);
      case Kind::get_new_destination:
        return has_facility && facility->is_active ? destinations(subscriber, in) : "NoRow";
      case Kind::get_access_data:
        for (const Access& row : subscriber.accesses)
          if (row.type == in.type)
            return fmt::format("{} {} {} {} {}", row.type, row.data1, row.data2, row.data3, row.data4);
        return "NoRow";
      case Kind::update_subscriber_data:
        if (!has_facility) return "NoRow";
        subscriber.attributes[0] = in.bit;
        facility->data_a = in.data_a;
        return "done";
      case Kind::update_location:
        subscriber.vlr_location = in.vlr_location;
        return "done";
      case Kind::insert_call_forwarding:
        if (!has_facility) return "NoRow";
        if (std::ranges::any_of(subscriber.forwardings, has_key)) return "Duplicate";
        subscriber.forwardings.push_back({in.type, in.start_hour, in.end_hour, in.destination});
        std::ranges::sort(subscriber.forwardings, {}, &Forwarding::start_hour);
        return "done";
      case Kind::delete_call_forwarding:
        return std::erase_if(subscriber.forwardings, has_key) == 0 ? "NoRow" : "done";
    }
    std::unreachable();
  }

 private:
  static std::string destinations(const Subscriber& subscriber, const Input& in) {
    std::string text = "destinations";
    for (const Forwarding& row : subscriber.forwardings)
      if (row.type == in.type && row.start_hour <= in.start_hour && in.end_hour < row.end_hour)
        text += " " + row.destination;
    return text;
  }

  std::unordered_map<std::uint64_t, Subscriber> used_;
};

}  // namespace tatp::model
