// SPDX-License-Identifier: Apache-2.0
// A guest books a room in another group. A request can arrive at any time before the outcome of that call.
#include <lockstep/actor.hpp>
#include <lockstep/group_link.hpp>
#include <lockstep/run.hpp>

#include "agency_generated.h"
#include "planted.hpp"

namespace agency {

struct Hotel {
  static constexpr auto name = "agency.Hotel";
  using Receives = lockstep::Receives<Reserve>;

  std::int64_t guests = 0;

  void on(const Reserve&, lockstep::Context& cx) {
    ++guests;
    cx.answer<Done>(true);
  }
};

struct Guest {
  static constexpr auto name = "agency.Guest";
  using Accepts = lockstep::Accepts<Book>;
  using Calls = lockstep::Calls<lockstep::Call<Reserve, Done>>;

  bool is_booking = false;
  bool is_booked = false;

  void on(const Book& m, lockstep::Context& cx) {
    if (is_booked || (is_booking && !has_bug("books_twice_while_waiting"))) return cx.reply<Status>(is_booked);
    is_booking = true;
    cx.call<Reserve>(lockstep::ref<Hotel>(m.hotel()).in(m.city()));
  }
  void answered(const Reserve&, const Done&, lockstep::Context&) {
    is_booking = false;
    is_booked = true;
  }
  void failed(const Reserve&, lockstep::TrapKind, lockstep::Context&) { is_booking = false; }

  static void idle_invariants(lockstep::GlobalInvariants& check) {
    std::int64_t spare_rooms = 0;
    check.for_each<Hotel>([&](const Hotel& hotel) { spare_rooms += hotel.guests; });
    check.for_each<Guest>([&](const Guest& guest) { spare_rooms -= guest.is_booked ? 1 : 0; });
    check("each guest has one room", spare_rooms == 0);
  }
};

}  // namespace agency

extern "C" int agency_main(int argc, char** argv) {
  using Link = lockstep::GroupLink<9, 1 << 16, lockstep::Call<agency::Reserve, agency::Done>>;
  return lockstep::run<agency::Guest, agency::Hotel, Link>(argc, argv);
}
