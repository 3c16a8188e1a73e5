// SPDX-License-Identifier: Apache-2.0
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "planted.hpp"
#include "tickets_generated.h"

namespace tickets {

using namespace std::chrono_literals;

/// The key is the customer's principal.
struct Wallet {
  static constexpr auto name = "tickets.Wallet";
  using Accepts = lockstep::Accepts<TopUp>;
  using Receives = lockstep::Receives<Charge>;

  std::uint64_t cents = 0;
  std::uint64_t spent = 0;

  void on(const TopUp& m, lockstep::Context& cx) {
    cents += m.cents();
    cx.reply<Done>();
  }

  void on(const Charge& m, lockstep::Context& cx) {
    const bool paid = cents >= m.cents();
    if (paid) {
      cents -= m.cents();
      spent += m.cents();
    }
    cx.answer<Charged>({.paid = paid});
  }
};

enum class Stage : std::uint8_t { held, paying, sold };

struct Booking {
  std::uint16_t seat = 0;
  Stage stage = Stage::held;
  lockstep::Principal customer = 0;
  lockstep::Principal payer = 0;
  lockstep::String name;
};

struct Show {
  static constexpr auto name = "tickets.Show";
  static constexpr std::uint32_t price = 2500, seats = 300;
  using Accepts = lockstep::Accepts<Hold, Pay, Release>;
  using Receives = lockstep::Receives<Expire>;
  using Calls = lockstep::Calls<lockstep::Call<Charge, Charged>>;

  std::uint64_t last_hold = 7000;
  lockstep::Map<std::uint64_t, Booking> bookings;

  void on(const Hold& m, lockstep::Context& cx) {
    if (cx.principal() == lockstep::anonymous || m.seat() >= seats) return cx.refuse<Denied>("invalid request");
    for (const auto& [hold, booking] : bookings)
      if (booking.seat == m.seat()) return cx.refuse<Denied>("the seat is taken");
    Booking& booking = bookings[++last_hold];
    booking.seat = m.seat();
    booking.customer = cx.principal();
    cx.after<Expire>(10min, last_hold);
    cx.reply<Held>(last_hold);
  }

  void on(const Pay& m, lockstep::Context& cx) {
    Booking* booking = bookings.get_if(m.hold());
    if (booking == nullptr || booking->stage != Stage::held) return cx.refuse<Denied>("no such hold");
    if (booking->customer != cx.principal() && !has_bug("missing_owner_check")) return cx.refuse<Denied>("not yours");
    if (m.contact() == nullptr || (m.contact()->name() == nullptr && !has_bug("absent_field")))
      return cx.refuse<Denied>("a ticket needs a name");
    booking->name = m.contact()->name()->string_view();
    booking->stage = Stage::paying;
    booking->payer = cx.principal();
    cx.call<Charge>(lockstep::ref<Wallet>(booking->customer), {.hold = m.hold(), .cents = price});
  }

  void answered(const Charge& m, const Charged& answer, lockstep::Context& cx) {
    if (!answer.paid()) return failed(m, lockstep::TrapKind::refused, cx);
    if (Booking* booking = bookings.get_if(m.hold())) booking->stage = Stage::sold;
    cx.reply<Done>();
  }

  void failed(const Charge& m, lockstep::TrapKind, lockstep::Context& cx) {
    bookings.erase(m.hold());
    cx.reply<Denied>("the payment failed");
  }

  void on(const Release& m, lockstep::Context& cx) {
    const Booking* booking = bookings.get_if(m.hold());
    if (booking == nullptr || booking->stage != Stage::held || booking->customer != cx.principal())
      return cx.refuse<Denied>("no such hold");
    bookings.erase(m.hold());
    cx.reply<Done>();
  }

  void on(const Expire& m, lockstep::Context&) {
    const Booking* booking = bookings.get_if(m.hold());
    if (booking == nullptr || booking->stage == Stage::sold) return;
    if (booking->stage == Stage::held || has_bug("timer_race")) bookings.erase(m.hold());
  }

  void invariants(lockstep::Invariants& check) const {
    for (const auto& [hold, booking] : bookings)
      check("only the holder pays", booking.stage == Stage::held || booking.payer == booking.customer, "hold {}", hold);
  }

  static void idle_invariants(lockstep::GlobalInvariants& check) {
    std::uint64_t spent = 0, sold = 0;
    check.for_each<Wallet>([&](const Wallet& wallet) { spent += wallet.spent; });
    check.for_each<Show>([&](const Show& show) {
      for (const auto& [hold, booking] : show.bookings) sold += booking.stage == Stage::sold ? price : 0;
    });
    check("every payment buys a seat", spent == sold, "{} cents were paid for seats worth {}", spent, sold);
  }
};

}  // namespace tickets

extern "C" int tickets_main(int argc, char** argv) {
  return lockstep::run<tickets::Show, tickets::Wallet>(argc, argv);
}
