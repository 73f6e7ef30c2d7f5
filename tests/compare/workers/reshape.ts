// Turns the bookings of an internal API into a public list for each hotel, with radash.

import { camel, group, mapKeys, mapValues, omit, sum } from "radash";

interface Booking {
  hotel: string;
  is_cancelled: boolean;
  staff_note: string;
  guest: { given_name: string; family_name: string };
  nights: { cents: number }[];
}

function publicBooking(booking: Booking) {
  const fields = omit(booking, ["hotel", "is_cancelled", "staff_note", "guest", "nights"]);
  return {
    ...mapKeys(fields as Record<string, unknown>, camel),
    guest: `${booking.guest.given_name} ${booking.guest.family_name}`,
    cents: sum(booking.nights, (night) => night.cents),
  };
}

export default {
  async fetch(request: Request): Promise<Response> {
    const bookings = (await request.json()) as Booking[];
    const valid = bookings.filter((booking) => !booking.is_cancelled);
    const byHotel = group(valid, (booking) => booking.hotel);
    return Response.json(mapValues(byHotel, (list) => list?.map(publicBooking)));
  },
};
