// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The actors of TATP, the subscriber register of a mobile network. Each subscriber is an actor that holds its rows of
/// all four tables. Release 2 adds one field to it.

#include <lockstep/actor.hpp>

#include <cstdint>
#include <string_view>
#include <vector>

#include "tatp_generated.h"

namespace tatp {

using PhoneNumber = lockstep::FixedString<15>;

struct Access {
  std::uint8_t data1 = 0;
  std::uint8_t data2 = 0;
  lockstep::FixedString<3> data3;
  lockstep::FixedString<5> data4;
};

struct Facility {
  bool is_active = false;
  std::uint8_t error_control = 0;
  std::uint8_t data_a = 0;
  lockstep::FixedString<5> data_b;
};

struct Forwarding {
  std::uint8_t type = 0;  ///< The key of its facility.
  std::uint8_t start_hour = 0;
  std::uint8_t end_hour = 0;
  PhoneNumber destination;
};

inline Forwarding forwarding_of(const CallForwarding& row) {
  return {row.type(), row.start_hour(), row.end_hour(), row.destination()->string_view()};
}

struct Subscriber {
  static constexpr auto name = "tatp.Subscriber";
  using Accepts = lockstep::Accepts<GetAccessData, GetNewDestination, GetSubscriberData, UpdateSubscriberData>;
  using Receives = lockstep::Receives<DeleteCallForwarding, InsertCallForwarding, NewSubscriber, UpdateLocation>;
  using Creates = lockstep::Creates<NewSubscriber>;

  PhoneNumber number;
  lockstep::Array<std::uint8_t, 30> attributes;
  std::uint32_t msc_location = 0;
  std::uint32_t vlr_location = 0;
#if TATP_RELEASE == 2
  std::uint32_t tariff = 0;
#endif
  lockstep::Map<std::uint8_t, Access> accesses;      ///< By type.
  lockstep::Map<std::uint8_t, Facility> facilities;  ///< By type.
  lockstep::Table<lockstep::primary_key<&Forwarding::type, &Forwarding::start_hour>> forwardings;

  void on(const NewSubscriber& m, lockstep::Context& cx) {
    const Profile& profile = *m.profile();
    if (profile.attributes()->size() != attributes.size()) return cx.refuse<Refused>(Reason::Invalid);
    number = profile.number()->string_view();
    for (std::uint32_t i = 0; const std::uint8_t value : *profile.attributes()) attributes[i++] = value;
    msc_location = profile.msc_location();
    vlr_location = profile.vlr_location();
    for (const AccessInfo* const row : *m.accesses())
      accesses.insert(row->type(),
                      {row->data1(), row->data2(), row->data3()->string_view(), row->data4()->string_view()});
    for (const SpecialFacility* const row : *m.facilities())
      facilities.insert(row->type(),
                        {row->is_active(), row->error_control(), row->data_a(), row->data_b()->string_view()});
    for (const CallForwarding* const row : *m.forwardings()) forwardings.insert(forwarding_of(*row));
  }

  void on(const GetSubscriberData&, lockstep::Query& q) const {
    q.reply<Profile>(number.view(), attributes, msc_location, vlr_location);
  }

  void on(const GetNewDestination& m, lockstep::Query& q) const {
    const Facility* const facility = facilities.peek(m.type());
    if (facility == nullptr || !facility->is_active) return q.refuse<Refused>(Reason::NoRow);
    std::vector<std::string_view> destinations;
    for (const Forwarding& each : forwardings) {
      const bool covers_call = each.start_hour <= m.start_hour() && each.end_hour > m.end_hour();
      if (each.type == m.type() && covers_call) destinations.push_back(each.destination.view());
    }
    q.reply<NewDestinations>(destinations);
  }

  void on(const GetAccessData& m, lockstep::Query& q) const {
    const Access* const access = accesses.peek(m.type());
    if (access == nullptr) return q.refuse<Refused>(Reason::NoRow);
    q.reply<AccessInfo>(m.type(), access->data1, access->data2, access->data3.view(), access->data4.view());
  }

  void on(const UpdateSubscriberData& m, lockstep::Context& cx) {
    Facility* const facility = facilities.get_if(m.type());
    if (facility == nullptr) return cx.refuse<Refused>(Reason::NoRow);
    facility->data_a = m.data_a();
    attributes[0] = m.bit();
  }

  void on(const UpdateLocation& m, lockstep::Context&) { vlr_location = m.vlr_location(); }

  void on(const InsertCallForwarding& m, lockstep::Context& cx) {
    const Forwarding added = forwarding_of(*m.forwarding());
    if (!facilities.contains(added.type)) return cx.refuse<Refused>(Reason::NoRow);
    if (!forwardings.insert(added)) cx.refuse<Refused>(Reason::Duplicate);
  }

  void on(const DeleteCallForwarding& m, lockstep::Context& cx) {
    if (!forwardings.erase({m.type(), m.start_hour()})) cx.refuse<Refused>(Reason::NoRow);
  }
};

/// Finds a subscriber by its number and updates it in one transaction. An index over actors would need a query first.
struct Directory {
  static constexpr auto name = "tatp.Directory";
  static constexpr std::uint64_t arena_bytes = 4ULL << 30U;
  using Keys = lockstep::Keys<0, 0>;
  using Accepts = lockstep::Accepts<AddSubscribers, DeleteCallForwarding, InsertCallForwarding, UpdateLocation>;

  lockstep::HashMap<PhoneNumber, std::uint64_t> ids;

  void on(const AddSubscribers& m, lockstep::Transaction& tx) {
    for (const NewSubscriber* const added : *m.subscribers()) {
      if (!ids.insert(added->profile()->number()->string_view(), added->id()))
        return tx.refuse<Refused>(Reason::Duplicate);
      if (!tx.invoke<NewSubscriber>(lockstep::ref<Subscriber>(added->id()), *added)) return;
    }
  }
  void on(const UpdateLocation& m, lockstep::Transaction& tx) { invoke_subscriber(m, tx); }
  void on(const InsertCallForwarding& m, lockstep::Transaction& tx) { invoke_subscriber(m, tx); }
  void on(const DeleteCallForwarding& m, lockstep::Transaction& tx) { invoke_subscriber(m, tx); }

  template <class Update>
  void invoke_subscriber(const Update& update, lockstep::Transaction& tx) const {
    const std::uint64_t* const id = ids.peek(update.number()->string_view());
    if (id == nullptr) return tx.refuse<Refused>(Reason::NoRow);
    tx.invoke<Update>(lockstep::ref<Subscriber>(*id), update);
  }
};

}  // namespace tatp
