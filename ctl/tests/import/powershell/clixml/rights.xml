<Objs Version="1.1.0.1" xmlns="http://schemas.microsoft.com/powershell/2004/04">
  <Obj RefId="0">
    <TN RefId="0">
      <T>Deserialized.Microsoft.Exchange.Data.ADAcePresentationObject</T>
      <T>Deserialized.System.Object</T>
    </TN>
    <ToString>Microsoft.Exchange.Data.ADAcePresentationObject</ToString>
    <Props>
      <Obj N="ExtendedRights" RefId="1">
        <TN RefId="1">
          <T>Deserialized.Microsoft.Exchange.Data.IdParameter[]</T>
          <T>Deserialized.System.Array</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <LST>
          <Obj RefId="2">
            <TN RefId="2">
              <T>Deserialized.Microsoft.Exchange.Data.IdParameter</T>
              <T>Deserialized.System.Object</T>
            </TN>
            <ToString>ms-Exch-SMTP-Accept-Any-Recipient</ToString>
            <Props>
              <S N="RawIdentity">ms-Exch-SMTP-Accept-Any-Recipient</S>
            </Props>
          </Obj>
        </LST>
      </Obj>
      <Obj N="User" RefId="3">
        <TNRef RefId="2" />
        <ToString>NT AUTHORITY\ANONYMOUS LOGON</ToString>
        <Props>
          <S N="RawIdentity">NT AUTHORITY\ANONYMOUS LOGON</S>
        </Props>
      </Obj>
      <Obj N="Identity" RefId="4">
        <TN RefId="3">
          <T>Deserialized.Microsoft.Exchange.Data.ADObjectId</T>
          <T>Deserialized.System.Object</T>
        </TN>
        <ToString>EX01\Relay for the printers and scanners of the third floor, east wing</ToString>
        <Props>
          <S N="DistinguishedName">CN=Relay for the printers and scanners of the third floor\, east wing,CN=SMTP Receive Connectors,CN=Protocols,CN=EX01,CN=Servers,CN=Corp,DC=corp,DC=example</S>
          <S N="Name">Relay for the printers and scanners of the third floor, east wing</S>
        </Props>
      </Obj>
      <Obj N="Deny" RefId="5">
        <TN RefId="4">
          <T>System.Management.Automation.SwitchParameter</T>
          <T>System.ValueType</T>
          <T>System.Object</T>
        </TN>
        <ToString>False</ToString>
        <Props>
          <B N="IsPresent">false</B>
        </Props>
      </Obj>
    </Props>
  </Obj>
</Objs>