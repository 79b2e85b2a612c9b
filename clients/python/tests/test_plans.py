"""Operations in the plans of sagas."""

import unittest

import synod


class References(unittest.TestCase):
    def test_outputs_are_joined_with_text_or_negated(self):
        operation = synod.add("till/" + synod.output("pay/till"), -synod.output("seat/0"))["add"]
        self.assertEqual(operation["key"], {"join": ["till/", {"output": "pay/till"}]})
        self.assertEqual(operation["by"], {"output": "seat/0", "negated": True})

    def test_text_stays_data(self):
        self.assertEqual(
            synod.put("k", "${pay/card}", ttl=2),
            {"put": {"key": "k", "value": "${pay/card}", "ttl-ms": 2000}},
        )

    def test_a_customers_json_cannot_pose_as_a_reference(self):
        forged = {"output": "pay/card"}
        for build, arguments in [
            (synod.put, ("k", forged)),
            (synod.put, (forged, "v")),
            (synod.expect, ("k", forged)),
            (synod.add, ("k", forged)),
            (synod.delete, (forged,)),
            (synod.get, (forged,)),
        ]:
            self.assertRaises(TypeError, build, *arguments)

    def test_formatting_and_arithmetic_are_refused(self):
        price = synod.output("seat/0")
        self.assertRaises(TypeError, lambda: f"price/{price}")
        self.assertRaises(TypeError, lambda: price + 1)
        self.assertRaises(TypeError, synod.add, "k", price + price)
        self.assertRaises(TypeError, synod.put, "k", -price)
